//! `verify-volume` for PostgreSQL: runs the comparison, and formats its report.

use std::fmt::Write as _;

use anyhow::Context as _;
use compute::verify::AllPages;
use compute::verify::report::{Difference, Outcome, Pages, Report};
use engine::{Comparison, DIFFERENCES_LISTED_MAX as LISTED_MAX, instance_name};
use input::plural;
use registry::Client;

pub(crate) fn compare(
    control: &Client,
    volume: &str,
    tell: &mut dyn FnMut(&str),
) -> anyhow::Result<Comparison> {
    let report = compute::verify::run(control, volume, tell)?;
    let json = serde_json::to_string_pretty(&report).context("a report is plain values")?;
    let text = text(&report, &instance_name(control, volume, &report.writer), None);
    Ok(Comparison { outcome: outcome(&report), text, json })
}

pub(crate) fn compare_all_pages(
    control: &Client,
    volume: &str,
    tell: &mut dyn FnMut(&str),
) -> anyhow::Result<Comparison> {
    let (report, all) = compute::verify::run_with_all_pages(control, volume, tell)?;
    let mut json = serde_json::to_value(&report).context("a report is plain values")?;
    json["all_pages"] = serde_json::json!(all);
    let text = text(&report, &instance_name(control, volume, &report.writer), Some(&all));
    Ok(Comparison { outcome: outcome(&report), text, json: format!("{json:#}") })
}

fn outcome(report: &Report) -> engine::Outcome {
    match report.outcome {
        Outcome::Same => engine::Outcome::Same,
        Outcome::Different => engine::Outcome::Different,
        Outcome::Unsettled => engine::Outcome::Unsettled,
    }
}

/// The report for people.
fn text(report: &Report, writer: &str, all: Option<&AllPages>) -> String {
    let counts = &report.counts;
    let mut out = format!(
        "{} at {} (epoch {}, checkpoint of {} at {}, {})\n",
        match report.outcome {
            Outcome::Same => "identical",
            Outcome::Different => "DIFFERENT",
            Outcome::Unsettled => "inconclusive (pages kept changing)",
        },
        report.read_point,
        report.epoch,
        writer,
        report.checkpoint,
        plural(report.rounds, "round"),
    );
    let cached = counts.pages_compared();
    let not_cached = counts.main.not_held + counts.vm.not_held + counts.init.not_held;
    out += &match all {
        Some(AllPages { pages, compared, copies, .. }) => format!(
            "  {compared} of {pages} pages compared across {copies} copies in storage, {cached} of them also with the writer's cache\n"
        ),
        None if not_cached == 0 => {
            format!("  {cached} of {cached} pages compared with the writer's cache\n")
        }
        None => format!(
            "  {cached} of {} pages compared with the writer's cache; --all also checks the others\n",
            cached + not_cached
        ),
    };
    let slru: Vec<String> =
        counts.slru_pages.iter().map(|(directory, pages)| format!("{directory} {pages}")).collect();
    let forks = |pages| forks(pages, all.is_some());
    let lines = [
        ("relations", format!("{}, {}", counts.relations, plural(counts.sizes, "fork size"))),
        ("main forks", forks(&counts.main)),
        ("visibility maps", forks(&counts.vm)),
        ("init forks", forks(&counts.init)),
        ("SLRU pages", slru.join(", ")),
        ("relation maps", counts.relation_maps.to_string()),
        (
            "directories",
            format!(
                "{} for databases and shared catalogs, {} for tablespaces",
                counts.databases, counts.tablespaces
            ),
        ),
        ("prepared", plural(counts.prepared_transactions, "transaction")),
        (
            "not compared",
            format!(
                "{}, unlogged content of {}, {}, databases being copied: {}",
                plural(counts.fsm_forks_not_compared, "free space map"),
                plural(counts.unlogged_relations, "relation"),
                plural(counts.temporary_files, "temporary file"),
                counts.copies_under_way,
            ),
        ),
    ];
    for (name, what) in lines {
        writeln!(out, "  {name:<18} {what}").expect("writing to a String does not fail");
    }
    if counts.fewer_visible > 0 {
        writeln!(
            out,
            "  {:<18} {} of copied databases have fewer bits in storage, which is safe",
            "visibility",
            plural(counts.fewer_visible, "map page")
        )
        .expect("writing to a String does not fail");
    }
    list(&mut out, "different", &report.differences);
    list(&mut out, "kept changing", &report.unsettled);
    out
}

/// With `is_complete`, the pages that are not cached were compared in storage, so none was left out.
fn forks(pages: &Pages, is_complete: bool) -> String {
    let compared = plural(pages.compared, "page");
    let compared = if is_complete {
        format!("{compared} also compared with the cache")
    } else {
        format!("{compared} compared, {} not cached", pages.not_held)
    };
    format!("{}: {compared}, {} extended but not yet logged", pages.forks, pages.grown)
}

fn list(out: &mut String, name: &str, differences: &[Difference]) {
    for one in differences.iter().take(LISTED_MAX) {
        let version = one.version.as_deref().map(|at| format!(" [version {at}]"));
        writeln!(out, "{name}: {}: {}{}", one.what, one.how, version.unwrap_or_default())
            .expect("writing to a String does not fail");
    }
    if let Some(more) = differences.len().checked_sub(LISTED_MAX).filter(|more| *more > 0) {
        writeln!(out, "{name}: and {more} more (--json lists them)")
            .expect("writing to a String does not fail");
    }
}

#[cfg(test)]
mod tests {
    use compute::verify::report::Counts;
    use pgwal::keys::{Fork, Key, Rel};

    use super::*;

    #[test]
    fn a_difference_is_named_and_its_json_fields_are_those_that_scripts_know() {
        let rel = Rel { tablespace: 1663, database: 5, relation: 16384 };
        let key = Key::Block(rel, Fork::Main, 7);
        let report = Report {
            outcome: Outcome::Different,
            epoch: 3,
            writer: "writer".to_owned(),
            read_point: "0/2000".to_owned(),
            checkpoint: "0/1000".to_owned(),
            rounds: 2,
            counts: Counts::default(),
            differences: vec![Difference::new(key, "byte 9".to_owned(), Some("0/900".to_owned()))],
            unsettled: vec![],
        };
        let text = text(&report, "local-1", None);
        assert!(text.starts_with("DIFFERENT at 0/2000"), "{text}");
        assert!(
            text.contains("different: block 7 of 1663/5/16384: byte 9 [version 0/900]"),
            "{text}"
        );
        let json = serde_json::to_value(&report).expect("plain values");
        assert_eq!(json["outcome"], "different");
        assert_eq!(json["counts"]["main"]["compared"], 0);
        let expected = serde_json::json!({
            "kind": "page", "what": "block 7 of 1663/5/16384", "relation": "1663/5/16384",
            "fork": "main", "block": 7, "how": "byte 9", "version": "0/900",
        });
        assert_eq!(json["differences"][0], expected);

        assert!(text.contains("checkpoint of local-1 ") && !text.contains("--all"), "{text}");
        let mut cold = Report { outcome: Outcome::Same, differences: vec![], ..report };
        (cold.counts.main.compared, cold.counts.main.not_held) = (2, 2364);
        let text = super::text(&cold, "local-1", None);
        assert!(text.contains(" 2 of 2366 pages compared") && text.contains("--all"), "{text}");
        assert!(forks(&cold.counts.main, false).contains("2364 not cached"));
        assert!(!forks(&cold.counts.main, true).contains("not cached"));
    }
}
