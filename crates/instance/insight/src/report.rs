//! A range of history as the console shows it. Pure.

use std::ops::Range;

use serde_json::{Value, json};

use crate::period::{Figures, Lock, PERIOD_SECONDS, Period, Waits};

const POINTS_MAX: u64 = 180;
const STATEMENTS_SHOWN: usize = 40;
/// Bounds the memory of a report on very many different statements.
const STATEMENTS_SUMMED: usize = 1000;

/// Average active sessions.
fn load(waits: &Waits, samples: u64) -> Value {
    waits
        .iter()
        .map(|(wait, count)| (wait.clone(), *count as f64 / samples.max(1) as f64))
        .collect()
}

fn point(time: u64, figures: &Figures) -> Value {
    if figures.samples == 0 {
        return json!({ "time": time });
    }
    let requests = figures.buffer_hits + figures.buffer_reads;
    json!({
        "time": time,
        "load": load(&figures.waits, figures.samples),
        "connections": figures.connections,
        "connections_max": figures.connections_max,
        "transaction_id_age": figures.transaction_id_age,
        "cache_hit_percent": (requests > 0).then(|| 100.0 * figures.buffer_hits as f64 / requests as f64),
        "cpu_percent": figures.cpu_percent / figures.samples as f64,
    })
}

/// `blocked` has the locks of the latest sample.
pub(crate) fn build(
    times: &Range<u64>,
    periods: impl Iterator<Item = Period>,
    blocked: &[Lock],
) -> Value {
    let step =
        (times.end - times.start).div_ceil(POINTS_MAX).max(1).next_multiple_of(PERIOD_SECONDS);
    let steps = times.start / step..times.end.div_ceil(step);
    let (mut points, mut sum) =
        (vec![Figures::default(); steps.clone().count()], Period::default());
    for period in periods.filter(|period| times.contains(&period.time)) {
        points[(period.time / step - steps.start) as usize].add(&period.figures);
        sum.add(period);
        if sum.statements.len() > 2 * STATEMENTS_SUMMED || sum.locks.len() > STATEMENTS_SUMMED / 2 {
            sum.trim(STATEMENTS_SUMMED);
        }
    }
    sum.trim(STATEMENTS_SHOWN);
    let mut statements = Vec::from_iter(&sum.statements);
    statements.sort_by_key(|(_, usage)| std::cmp::Reverse(usage.seconds()));
    let statements = statements.into_iter().map(|(id, usage)| {
        let load = load(&usage.waits, sum.figures.samples);
        json!({ "id": id, "text": usage.text, "load": load, "longest_seconds": usage.longest_seconds })
    });
    json!({
        "step_seconds": step,
        "points": Value::from_iter(steps.zip(&points).map(|(at, figures)| point(at * step, figures))),
        "load": load(&sum.figures.waits, sum.figures.samples),
        "statements": Value::from_iter(statements),
        "blocked": blocked,
        "locks": sum.locks,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::{Sample, Session};
    use crate::statement::{Statement, TokenKind};

    #[test]
    fn executions_add_up_and_a_lock_names_its_holder() {
        let at = |time: u64| {
            let tokens = vec![(TokenKind::Code, 0..2), (TokenKind::Code, 3..4)];
            let statement = Statement::new(format!("do {time}").as_bytes(), [tokens]);
            let (wait, seconds) = (Some("Lock:tuple".to_owned()), time as f64);
            let waiter = Session {
                id: 1,
                wait,
                statement,
                seconds,
                blocked_by: vec![2],
                ..Session::default()
            };
            let sessions = if time < 3 {
                vec![waiter, Session { id: 2, ..Session::default() }]
            } else {
                Vec::new()
            };
            Period::of(time, &Sample { sessions, ..Sample::default() })
        };
        let report = build(&(0..20), (1..=4).map(at), &[]);
        assert_eq!(report["points"][0]["load"], json!({ "Lock:tuple": 0.5 }));
        assert_eq!(report["points"][1], json!({ "time": 10 }), "a gap");
        assert_eq!(report["statements"][0]["longest_seconds"], 2.0);
        assert_eq!(report["locks"][0]["holder"]["id"], 2);
        assert!(report["statements"][1].is_null() && report["locks"][1].is_null());
    }
}
