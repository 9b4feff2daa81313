//! The measurements so far, in a file from which an interrupted benchmark resumes, and the tables that they give.

use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::Arguments;
use super::counters::{COSTS, Measure, Sample};
use super::plan::{Case, Layout, Run};
use crate::report::{median, number};
use crate::table::row::{self, Figure, Row, Side, Target};

/// A line of the file.
#[derive(Serialize, Deserialize)]
struct Record {
    #[serde(flatten)]
    run: Run,
    #[serde(flatten)]
    sample: Sample,
    conditions: String,
}

/// What a result depends on besides its [`Run`]. Only results under the present conditions count.
struct Conditions {
    stock: String,
    ours: String,
}

impl Conditions {
    fn new(arguments: &Arguments) -> Result<Conditions> {
        let Arguments { clients, seconds, warm_up, commit_delays, set, .. } = arguments;
        let both = format!("{clients} clients, {seconds} s after {warm_up} s");
        let binary = arguments.files.binary()?;
        let built = |path: &Path| fs::metadata(path).map_or(0, |file| file.mtime());
        let built = built(&binary).max(built(&binary.with_file_name("libsixfold_shim.so")));
        Ok(Conditions {
            stock: format!("{both}, commit_delay of {commit_delays:?}"),
            ours: format!("{both}, {} built at {built}, with {set:?}", binary.display()),
        })
    }

    fn of(&self, layout: Layout) -> &str {
        if layout == Layout::Stock { &self.stock } else { &self.ours }
    }
}

pub(super) struct Results {
    file: File,
    conditions: Conditions,
    records: Vec<Record>,
}

impl Results {
    pub fn open(arguments: &Arguments, dir: &Path) -> Result<Results> {
        let path = dir.join("results.jsonl");
        if arguments.again {
            File::create(&path)?;
        }
        Results::read(&path, Conditions::new(arguments)?)
    }

    fn read(path: &Path, conditions: Conditions) -> Result<Results> {
        let text = match fs::read_to_string(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
            text => text?,
        };
        let mut file = File::options().create(true).append(true).open(path)?;
        // A line that was cut off is measured again, and must not spoil the next one.
        if !text.is_empty() && !text.ends_with('\n') {
            writeln!(file)?;
        }
        let records = text.lines().filter_map(|line| serde_json::from_str::<Record>(line).ok());
        let records =
            records.filter(|record| record.conditions == conditions.of(record.run.layout));
        Ok(Results { file, records: records.collect(), conditions })
    }

    /// Keeps a result, and prints it as JSON.
    pub fn add(&mut self, run: Run, sample: Sample) -> Result<()> {
        let record = Record { run, sample, conditions: self.conditions.of(run.layout).to_owned() };
        let line = serde_json::to_string(&record)? + "\n";
        self.file.write_all(line.as_bytes())?;
        std::io::stdout().write_all(line.as_bytes())?;
        self.records.push(record);
        Ok(())
    }

    pub fn rate_of(&self, run: Run) -> Option<f64> {
        self.records.iter().find(|record| record.run == run).map(|record| record.sample.tps)
    }

    /// The results of a case without the trials.
    fn rounds(&self, layout: Layout, case: Case) -> impl Iterator<Item = &Record> {
        self.records.iter().filter(move |Record { run, .. }| {
            run.layout == layout && run.case == case && run.round.is_some()
        })
    }

    pub fn has_round(&self, layout: Layout, case: Case, round: u32) -> bool {
        self.rounds(layout, case).any(|record| record.run.round == Some(round))
    }

    /// The ratios with their targets, the costs, and the settings.
    pub fn tables(&self, arguments: &Arguments) -> String {
        let Arguments { memory, data_over_memory, clients, seconds, .. } = arguments;
        let layouts = [Layout::Separate, Layout::Shared].into_iter();
        let measured = layouts
            .flat_map(|layout| arguments.cases.iter().map(move |case| (layout, *case)))
            .filter(|(layout, case)| self.has_round(*layout, *case, 1));
        let rows: Vec<Row> = measured.flat_map(|(layout, case)| self.rows(layout, case)).collect();
        format!(
            "{}\n{}\nHosts have {memory} MB, and the data is {data_over_memory} times that. There are {clients} clients, and \
             measurements with writes last {seconds} s. Figures are medians; CPU time, reads and writes are per transaction.\n",
            row::markdown(&rows),
            self.costs(&arguments.cases)
        )
    }

    fn rows(&self, layout: Layout, case: Case) -> Vec<Row> {
        let rate_target = match (layout, case) {
            (Layout::Shared, _) => Target::AtLeast(1.5),
            (_, Case::Tpcb) => Target::AtLeast(2.0),
            (_, Case::Mix) => Target::AtLeast(3.0),
            (_, Case::Point) => Target::AtLeast(1.3),
            (_, Case::FastDisk) => Target::None,
        };
        let has_further_targets =
            layout == Layout::Separate && matches!(case, Case::Tpcb | Case::Mix);
        let at_most =
            |bound| if has_further_targets { Target::AtMost(bound) } else { Target::None };
        let hosts = if layout == Layout::Shared { ", three hosts" } else { "" };
        let row = |what: &str, unit, target, measure: Measure| {
            let mut row =
                Row::new(format!("{}{hosts}: {what}", case.title()), unit, Figure::Ratio, target);
            for (side, layout) in [(Side::Stock, Layout::Stock), (Side::Sixfold, layout)] {
                self.rounds(layout, case).for_each(|record| row.add(side, measure(&record.sample)));
            }
            row
        };
        vec![
            row("rate", "tps", rate_target, |sample| sample.tps),
            row("p99", "ms", at_most(0.5), |sample| sample.p99_ms),
            row("the database host's disk", "I/Os", at_most(0.05), |sample| {
                sample.database_host_reads + sample.database_host_writes
            }),
        ]
    }

    fn costs(&self, cases: &[Case]) -> String {
        let mut columns = COSTS.to_vec();
        columns.push(("Checkpoints", 0, |sample| sample.checkpoints as f64));
        let titles = columns.iter().map(|(title, ..)| *title).collect::<Vec<_>>().join(" | ");
        let mut text = format!(
            "| Work | System | commit_delay | {titles} |\n|{}\n",
            "---|".repeat(columns.len() + 3)
        );
        for case in cases.iter().copied() {
            for layout in [Layout::Stock, Layout::Separate, Layout::Shared] {
                let Some(Record { run, .. }) = self.rounds(layout, case).next() else { continue };
                let cells = columns.iter().map(|(_, digits, measure)| {
                    let figures = self.rounds(layout, case).map(|record| measure(&record.sample));
                    number(&median(figures).into(), *digits)
                });
                let cells: Vec<String> = cells.collect();
                let (title, name, delay) = (case.title(), layout.name(), run.commit_delay);
                text += &format!("| {title} | {name} | {delay} | {} |\n", cells.join(" | "));
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(path: &Path, build: &str) -> Results {
        Results::read(path, Conditions { stock: "stock".to_owned(), ours: build.to_owned() })
            .unwrap()
    }

    fn add(results: &mut Results, layout: Layout, round: Option<u32>, tps: f64) {
        let run = Run { layout, case: Case::Tpcb, round, commit_delay: 0 };
        results.add(run, Sample { tps, ..Sample::default() }).unwrap();
    }

    #[test]
    fn a_resumed_benchmark_keeps_only_whole_results_of_the_same_build() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("results.jsonl");
        let mut results = open(&path, "old");
        add(&mut results, Layout::Stock, None, 900.0);
        add(&mut results, Layout::Stock, Some(1), 100.0);
        add(&mut results, Layout::Separate, Some(1), 120.0);
        write!(results.file, "{{\"layout\":\"sto").unwrap();
        assert!(open(&path, "old").has_round(Layout::Separate, Case::Tpcb, 1));

        let mut results = open(&path, "new");
        assert!(results.has_round(Layout::Stock, Case::Tpcb, 1));
        assert!(!results.has_round(Layout::Separate, Case::Tpcb, 1));
        add(&mut results, Layout::Separate, Some(1), 250.0);
        assert_eq!(open(&path, "new").rows(Layout::Separate, Case::Tpcb)[0].figure(), Some(2.5));
    }
}
