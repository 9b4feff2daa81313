//! The tables of rates and of costs.

use super::measure::Case;
use crate::hosts::counters::{COSTS, Measure, Sample};
use crate::hosts::plan::Layout;
use crate::mysql::median;
use crate::table::row::{self, Figure, Row, Side, Target};

/// The share of stock's rate that Sixfold should reach.
const RATE_TARGET: Target = Target::AtLeast(0.9);

/// The rounds of each system in one case.
pub struct Outcome {
    pub case: Case,
    pub samples: Vec<(Layout, Vec<Sample>)>,
}

impl Outcome {
    fn of(&self, layout: Layout) -> &[Sample] {
        let found = self.samples.iter().find(|(measured, _)| *measured == layout);
        found.map_or(&[], |(_, samples)| samples)
    }

    /// The rate and the latency of one of Sixfold's layouts, beside stock's.
    fn rows(&self, layout: Layout) -> [Row; 2] {
        let row = |what: &str, unit, target, measure: Measure| {
            let title = format!("{}, {}: {what}", self.case, layout.name());
            let mut row = Row::new(title, unit, Figure::Ratio, target);
            for (side, layout) in [(Side::Stock, Layout::Stock), (Side::Sixfold, layout)] {
                self.of(layout).iter().for_each(|sample| row.add(side, measure(sample)));
            }
            row
        };
        [
            row("rate", "tps", RATE_TARGET, |sample| sample.tps),
            row("p99", "ms", Target::None, |sample| sample.p99_ms),
        ]
    }
}

pub fn lines(outcomes: &[Outcome]) -> Vec<String> {
    let (mut rows, mut costs) = (Vec::new(), Vec::new());
    for outcome in outcomes {
        for (layout, samples) in &outcome.samples {
            if *layout != Layout::Stock {
                rows.extend(outcome.rows(*layout));
            }
            let cells = COSTS.map(|(_, digits, measure)| {
                format!("{:.digits$}", median(samples.iter().map(measure)))
            });
            costs.push(format!("| {} | {} | {} |", outcome.case, layout.name(), cells.join(" | ")));
        }
    }
    let head = [
        row::markdown(&rows),
        format!("| Work | System | {} |", COSTS.map(|(title, ..)| title).join(" | ")),
        format!("|{}", "---|".repeat(COSTS.len() + 2)),
    ];
    head.into_iter().chain(costs).collect()
}
