//! A summary as text. Statements and the names of clients come from the database's users, so they are made printable.

use super::summary::{Lock, Session, Statement, Summary, Wait, moment};
use crate::output::{printable, row, table};

const HEAVIEST_SHOWN: usize = 10;
/// On a busy instance, a statement that was slow only once has little of the load.
const SLOWEST_SHOWN: usize = 5;
const WAITS_SHOWN: usize = 5;
/// Of the current locks, and of the earlier ones.
const LOCKS_SHOWN: usize = 5;
const STATEMENT_BYTES_SHOWN: usize = 200;
const WITHHELD: &str = "(its text needs the level `operate`)";

pub(super) fn describe(title: &str, summary: &Summary) -> String {
    let Some(since) = &summary.sampled_since else {
        return format!("{title}: no samples; its server was not running, or has just started\n");
    };
    let mut out = format!("{title}, with samples since {since}\n");
    if summary.statements.is_empty() {
        out += "\nno statement was running at any sample\n";
    } else {
        statements(&mut out, &summary.statements);
    }
    if !summary.waits.is_empty() {
        waits(&mut out, &summary.waits);
    }
    if summary.locks.is_empty() {
        out += "\nno session waited as long as a second for a lock\n";
    }
    for group in summary.locks.chunk_by(|left, right| left.is_current == right.is_current) {
        out.extend(group.iter().take(LOCKS_SHOWN).map(lock));
        if group.len() > LOCKS_SHOWN {
            out += &format!("\nand {} more, which --json lists\n", group.len() - LOCKS_SHOWN);
        }
    }
    out
}

/// Those with the most load, and then any of the slowest that are not among them.
fn statements(out: &mut String, all: &[Statement]) {
    let mut slowest = Vec::from_iter(all.iter().enumerate());
    slowest.sort_by(|(_, left), (_, right)| right.longest_seconds.total_cmp(&left.longest_seconds));
    slowest.truncate(SLOWEST_SHOWN);
    let others = slowest.into_iter().filter(|(rank, _)| *rank >= HEAVIEST_SHOWN);
    let shown = all.iter().take(HEAVIEST_SHOWN).chain(others.map(|(_, statement)| statement));
    let mut rows = vec![row(["load", "longest run", "main wait", "statement"])];
    rows.extend(shown.map(|statement| {
        row([
            &load(statement.load),
            &format!("{:.1} s", statement.longest_seconds),
            &printable(statement.main_wait.as_deref().unwrap_or("-")),
            &statement_text(statement.text.as_deref()),
        ])
    }));
    table(out, &rows);
}

fn waits(out: &mut String, all: &[Wait]) {
    let mut rows = vec![row(["load", "wait"])];
    let shown = all.iter().take(WAITS_SHOWN);
    rows.extend(shown.map(|wait| row([&load(wait.load), &printable(&wait.name)])));
    table(out, &rows);
}

fn lock(lock: &Lock) -> String {
    let when = if lock.is_current { "now".to_owned() } else { format!("at {}", moment(lock.time)) };
    let holder = lock.holder.as_ref().map(session);
    format!(
        "\nblocked {when}, for {:.1} s, by {}\n  blocker  {}\n  waiter   {}\n",
        lock.seconds,
        printable(&lock.wait),
        holder.as_deref().unwrap_or("not a session, or not known"),
        session(&lock.waiter),
    )
}

fn session(session: &Session) -> String {
    let idle = if session.is_idle { ", idle" } else { "" };
    let (client, text) = (printable(&session.client), statement_text(session.text.as_deref()));
    format!("session {}{idle}: {client}\n           {text}", session.id)
}

fn statement_text(text: Option<&str>) -> String {
    match text {
        None => WITHHELD.to_owned(),
        Some("") => "-".to_owned(),
        Some(text) => printable(&input::abbreviate(text, STATEMENT_BYTES_SHOWN)),
    }
}

fn load(load: f64) -> String {
    if load < 0.001 { "<0.001".to_owned() } else { format!("{load:.3}") }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn described(statements: Value, blocked: Value, locks: Value) -> String {
        let report = json!({
            "points": [{ "time": 0 }, { "time": 20, "load": {} }],
            "load": { "CPU": 0.25, "Lock:tuple": 0.5 },
            "statements": statements,
            "blocked": blocked,
            "locks": locks,
        });
        describe("title", &Summary::of(report).expect("a report"))
    }

    #[test]
    fn a_statement_that_was_slow_once_is_shown_after_the_heaviest() {
        let statement = |rank: usize| {
            let longest = if rank == 20 { 9.0 } else { 0.1 };
            let load = json!({ "CPU": 0.25, "Storage:Read": 0.5 });
            json!({ "id": "", "text": format!("q{rank}"), "load": load, "longest_seconds": longest })
        };
        let text = described((0..30).map(statement).collect(), json!([]), json!([]));
        assert!(text.starts_with("title, with samples since 1970-01-01T00:00:20Z\n"), "{text}");
        assert!(text.contains("q9\n0.750  9.0 s        Storage:Read  q20\n\n"), "{text}");
        assert!(text.contains("0.500  Lock:tuple\n0.250  CPU\n"), "{text}");
    }

    #[test]
    fn each_lock_is_shown_once_and_no_control_character_at_all() {
        let odd = "a\u{1b}[2J\u{9b}\r\nb";
        let lock = |waiter: u64, seconds: f64| {
            let waiter = json!({ "id": waiter, "client": odd, "is_idle": false, "text": odd });
            let holder = json!({ "id": 7, "client": "ann", "is_idle": true });
            json!({ "time": 30, "seconds": seconds, "wait": odd, "waiter": waiter, "holder": holder })
        };
        let statements =
            json!([{ "id": "", "text": odd, "load": { odd: 1.0 }, "longest_seconds": 1.0 }]);
        let earlier = json!([lock(1, 3.0), lock(2, 2.0), lock(3, 0.5)]);
        let text = described(statements, json!([lock(1, 3.0)]), earlier);
        let titles = text.lines().filter_map(|line| line.strip_prefix("blocked ")?.split_once(','));
        let titles = Vec::from_iter(titles.map(|(when, _)| when));
        assert_eq!(titles, ["now", "at 1970-01-01T00:00:30Z"]);
        assert!(text.contains(&format!("session 7, idle: ann\n           {WITHHELD}")), "{text}");
        assert_eq!(text.matches(r"a\u{1b}[2J\u{9b}\r\nb").count(), 8, "{text}");
        assert!(!text.contains(|c: char| c.is_control() && c != '\n'), "{text:?}");
    }
}
