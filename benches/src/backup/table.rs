//! The results as a Markdown table with one column per system; repeated runs count by their median.

use serde_json::Value;

use crate::report::{median, number};

/// The columns.
pub const SYSTEMS: [&str; 2] = ["Sixfold", "PostgreSQL with pgBackRest"];

pub fn render(results: &[Value], sizes: &[u32]) -> String {
    let figure = |system: &str, measure: &str, size: Option<u32>, field: &str| {
        let of = results.iter().filter(|of| of["system"] == system && of["measure"] == measure);
        let of = of.filter(|of| size.is_none_or(|size| of["megabytes"] == size));
        median(of.filter_map(|of| of[field].as_f64()))
    };
    let mut text = format!("| | {} |\n|---|--:|--:|\n", SYSTEMS.join(" | "));
    let mut row = |title: &str, cell: &dyn Fn(&str) -> String| {
        text += &format!("| {title} | {} |\n", SYSTEMS.map(cell).join(" | "));
    };
    let show = |figure: Option<f64>, digits| number(&figure.into(), digits);
    for (title, field, digits) in [
        ("Latest restorable time behind, median (s)", "lag_median_seconds", 1),
        ("Latest restorable time behind, worst (s)", "lag_max_seconds", 1),
        ("Bytes uploaded per WAL byte", "uploaded_per_log_byte", 2),
        ("Bytes uploaded per transaction", "uploaded_per_tx", 0),
    ] {
        row(title, &|system| show(figure(system, "archiving", None, field), digits));
    }
    for (title, field, digits) in [
        ("Database host CPU per transaction (µs)", "compute_cpu_us_per_tx", 0),
        ("Transaction p99 (ms)", "p99_ms", 1),
        ("Transactions per second", "tps", 0),
    ] {
        row(&format!("{title}, without → with backup"), &|system| {
            let [without, with] = ["without", "with"].map(|run| figure(system, run, None, field));
            let ratio = show(with.zip(without).map(|(with, without)| with / without), 2);
            format!("{} → {} (×{ratio})", show(without, digits), show(with, digits))
        });
    }
    for (title, field, digits) in [
        ("Restore to first query (s)", "restore_seconds", 1),
        ("Clone to first query (s)", "clone_seconds", 1),
        ("Page files copied by the clone (MB)", "clone_copied_mb", 1),
        ("Uploader's peak memory (MB)", "uploader_mb", 0),
    ] {
        for size in sizes.iter().copied() {
            let cell = |system: &str| show(figure(system, "copies", Some(size), field), digits);
            row(&format!("{title}, {size} MB"), &cell);
        }
    }
    text
}
