//! Tables with aligned columns.

use std::io::Write as _;

use tabwriter::TabWriter;

/// A row of a table.
pub(crate) fn row<const N: usize>(cells: [&str; N]) -> Vec<String> {
    cells.map(|cell| cell.replace(['\t', '\n'], " ")).into()
}

/// Appends an empty line and the aligned rows.
pub(crate) fn table(out: &mut String, rows: &[Vec<String>]) {
    let mut writer = TabWriter::new(Vec::new()).minwidth(0).padding(2);
    for row in rows {
        writeln!(writer, "{}", row.join("\t")).expect("writing to memory does not fail");
    }
    let aligned = writer.into_inner().expect("writing to memory does not fail");
    out.push('\n');
    for line in String::from_utf8_lossy(&aligned).lines() {
        out.push_str(line.trim_end());
        out.push('\n');
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned_by_their_width_on_the_screen() {
        let mut out = String::new();
        table(&mut out, &[row(["é", "b"]), row(["long", "c\td"]), row(["x", ""])]);
        assert_eq!(out, "\né     b\nlong  c d\nx\n");
    }
}
