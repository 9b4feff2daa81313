//! Throughput at each link speed as an SVG chart: a pair of bars for each line of the table.

use super::Line;

const TOP: usize = 40;
const LINE_HEIGHT: usize = 44;
const LEFT: f64 = 270.0;
const LONGEST: f64 = 480.0;
const SYSTEMS: [(&str, &str); 2] = [("stock", "#999999"), ("Sixfold", "#2b7bba")];

pub(super) fn svg(lines: &[Line]) -> String {
    let most = lines.iter().flat_map(|line| line.medians(|cycle| cycle.tps)).fold(1.0, f64::max);
    let height = TOP + LINE_HEIGHT * lines.len();
    let mut text = format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="880" height="{height}" viewBox="0 0 880 {height}" font-family="sans-serif" font-size="13">
<rect width="100%" height="100%" fill="white"/>
<text x="12" y="22" font-weight="bold">Transactions per second, by the speed of the database host's link</text>
"#
    );
    for (line, top) in lines.iter().zip((TOP..).step_by(LINE_HEIGHT)) {
        let (right, middle, title) = (LEFT - 10.0, top + 21, line.title());
        text += &format!("<text x=\"{right}\" y=\"{middle}\" text-anchor=\"end\">{title}</text>\n");
        let bars = SYSTEMS.iter().zip(line.medians(|cycle| cycle.tps));
        for (((name, colour), tps), top) in bars.zip([top, top + 17]) {
            let length = LONGEST * tps / most;
            let (after, baseline) = (LEFT + length + 6.0, top + 12);
            text += &format!(
                r#"<rect x="{LEFT}" y="{top}" width="{length:.1}" height="15" fill="{colour}"/>
<text x="{after:.1}" y="{baseline}">{tps:.0} {name}</text>
"#
            );
        }
    }
    text + "</svg>\n"
}
