//! A row of the table: the samples of both systems, the figure that is judged, and its target.

use clap::ValueEnum;

/// One side of the comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Side {
    Stock,
    Sixfold,
}

/// How the judged figure follows from the medians.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Figure {
    /// Sixfold's over stock's.
    Ratio,
    /// Stock's over Sixfold's: a speed, from two times.
    InverseRatio,
    /// Sixfold's own.
    Own,
}

/// The bound that the figure should keep.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Target {
    AtLeast(f64),
    AtMost(f64),
    None,
}

/// See the module's description.
#[derive(Clone, Debug)]
pub struct Row {
    pub title: String,
    unit: &'static str,
    figure: Figure,
    pub target: Target,
    stock: Vec<f64>,
    sixfold: Vec<f64>,
}

impl Row {
    pub fn new(title: String, unit: &'static str, figure: Figure, target: Target) -> Row {
        Row { title, unit, figure, target, stock: Vec::new(), sixfold: Vec::new() }
    }

    pub fn add(&mut self, side: Side, sample: f64) {
        match side {
            Side::Stock => self.stock.push(sample),
            Side::Sixfold => self.sixfold.push(sample),
        }
    }

    /// The judged figure; none when a system was not measured.
    pub fn figure(&self) -> Option<f64> {
        let ours = median(&self.sixfold)?;
        let figure = match self.figure {
            Figure::Ratio => ours / median(&self.stock)?,
            Figure::InverseRatio => median(&self.stock)? / ours,
            Figure::Own => ours,
        };
        figure.is_finite().then_some(figure)
    }

    /// The figure relative to the target: one or more when that is met.
    pub fn attainment(&self) -> Option<f64> {
        match self.target {
            Target::AtLeast(bound) => Some(self.figure()? / bound),
            Target::AtMost(bound) => Some(bound / self.figure()?),
            Target::None => None,
        }
    }

    /// The figure with what it means.
    pub fn result(&self) -> String {
        let Some(figure) = self.figure() else { return "-".to_owned() };
        match (self.figure, self.unit) {
            (Figure::Own, unit) => format!("{} {unit}", digits(figure)),
            (Figure::Ratio, "s" | "ms") => format!("{figure:.2} × the time"),
            (Figure::Ratio, "CPU s") => format!("{figure:.2} × the CPU"),
            (Figure::Ratio, "I/Os") => format!("{figure:.2} × the I/Os"),
            _ => format!("{figure:.2} × the speed"),
        }
    }

    pub fn bound(&self) -> String {
        match self.target {
            Target::AtLeast(bound) => format!("≥ {bound}"),
            Target::AtMost(bound) => format!("≤ {bound}"),
            Target::None => "-".to_owned(),
        }
    }

    /// The median, and the range if there are several samples.
    fn cell(&self, samples: &[f64]) -> String {
        let Some(median) = median(samples) else { return "-".to_owned() };
        let text = format!("{} {}", digits(median), self.unit);
        if samples.len() == 1 {
            return text;
        }
        let [least, most] =
            [f64::min, f64::max].map(|pick| samples.iter().copied().fold(median, pick));
        format!("{text} ({}–{})", digits(least), digits(most))
    }
}

/// The table.
pub fn markdown(rows: &[Row]) -> String {
    let line = |row: &Row| {
        let verdict =
            row.attainment().map_or("-", |share| if share >= 1.0 { "Yes" } else { "**No**" });
        let (stock, sixfold) = (row.cell(&row.stock), row.cell(&row.sixfold));
        let (title, result, bound) = (&row.title, row.result(), row.bound());
        format!("| {title} | {stock} | {sixfold} | {result} | {bound} | {verdict} |\n")
    };
    let head = "| Work | Stock | Sixfold | Result | Target | Met |\n|---|---|---|---|---|---|\n";
    head.to_owned() + &rows.iter().map(line).collect::<String>()
}

fn median(samples: &[f64]) -> Option<f64> {
    crate::report::median(samples.iter().copied())
}

fn digits(number: f64) -> String {
    let decimals = if number >= 100.0 {
        0
    } else if number >= 10.0 {
        1
    } else {
        2
    };
    format!("{number:.decimals$}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(unit: &'static str, figure: Figure, target: Target, samples: [&[f64]; 2]) -> String {
        let mut row = Row::new("w".to_owned(), unit, figure, target);
        for (side, samples) in [Side::Stock, Side::Sixfold].into_iter().zip(samples) {
            samples.iter().for_each(|sample| row.add(side, *sample));
        }
        markdown(&[row]).lines().last().expect("a row").to_owned()
    }

    #[test]
    fn a_verdict_compares_medians_in_the_targets_direction() {
        assert_eq!(
            row("tps", Figure::Ratio, Target::AtLeast(0.9), [&[100.0, 900.0, 200.0], &[190.0]]),
            "| w | 200 tps (100–900) | 190 tps | 0.95 × the speed | ≥ 0.9 | Yes |"
        );
        assert_eq!(
            row("s", Figure::Ratio, Target::AtMost(1.5), [&[2.0], &[4.0]]),
            "| w | 2.00 s | 4.00 s | 2.00 × the time | ≤ 1.5 | **No** |"
        );
        assert_eq!(
            row("s", Figure::InverseRatio, Target::AtLeast(0.8), [&[2.0], &[4.0]]),
            "| w | 2.00 s | 4.00 s | 0.50 × the speed | ≥ 0.8 | **No** |"
        );
    }

    #[test]
    fn a_ratio_needs_both_systems_and_an_own_figure_only_sixfold() {
        let alone: [&[f64]; 2] = [&[], &[300.0]];
        assert!(
            row("tps", Figure::Ratio, Target::AtLeast(1.0), alone).ends_with("| - | ≥ 1 | - |")
        );
        assert!(row("MB", Figure::Own, Target::AtMost(400.0), alone).ends_with("| Yes |"));
    }
}
