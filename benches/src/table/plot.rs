//! The table as an SVG bar chart. A bar is a result relative to its target, so that longer is better in every
//! row and all targets fall on one line.

use super::row::Row;

const WIDTH: f64 = 940.0;
const TOP: f64 = 56.0;
const ROW_HEIGHT: f64 = 28.0;
/// Where bars begin, and the length of one that meets its target exactly.
const LEFT: f64 = 370.0;
const TARGET_LENGTH: f64 = 200.0;
/// Bars are cut at this multiple of the target.
const LONGEST: f64 = 1.6;
const MET: &str = "#2b7bba";
const MISSED: &str = "#d9822b";

/// The chart of the rows that have a verdict.
pub(super) fn svg(rows: &[Row]) -> String {
    let judged: Vec<_> = rows.iter().filter_map(|row| Some((row, row.attainment()?))).collect();
    let bottom = TOP + ROW_HEIGHT * judged.len() as f64;
    let (height, target, label) = (bottom + 12.0, LEFT + TARGET_LENGTH, TOP - 10.0);
    let bars: String =
        judged.iter().enumerate().map(|(at, (row, share))| bar(at, row, *share)).collect();
    format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}" font-family="sans-serif" font-size="13">
<rect width="100%" height="100%" fill="white"/>
<text x="12" y="22" font-weight="bold">Sixfold beside stock PostgreSQL: results relative to their targets (longer is better)</text>
{bars}<line x1="{target}" y1="{TOP}" x2="{target}" y2="{bottom}" stroke="#222" stroke-dasharray="4 3"/>
<text x="{target}" y="{label}" text-anchor="middle">target</text>
</svg>
"##
    )
}

fn bar(at: usize, row: &Row, share: f64) -> String {
    let top = TOP + ROW_HEIGHT * at as f64 + 4.0;
    let (baseline, length) = (top + 14.0, TARGET_LENGTH * share.min(LONGEST));
    let (before, after) = (LEFT - 10.0, LEFT + TARGET_LENGTH * LONGEST + 10.0);
    let colour = if share >= 1.0 { MET } else { MISSED };
    let title = escape(&row.title.replace('`', ""));
    let result = escape(&format!("{} (target {})", row.result(), row.bound()));
    format!(
        r#"<text x="{before}" y="{baseline}" text-anchor="end">{title}</text>
<rect x="{LEFT}" y="{top}" width="{length:.1}" height="20" fill="{colour}"/>
<text x="{after}" y="{baseline}">{result}</text>
"#
    )
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
