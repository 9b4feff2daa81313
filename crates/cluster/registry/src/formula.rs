//! Formulas in parameter values, as Amazon RDS writes them: `LEAST({DBInstanceClassMemory/9531392},5000)`. Pure.

/// In the order of the values that [`evaluate`] takes.
const VARIABLES: [&str; 3] = ["dbinstanceclassmemory", "dbinstancevcpu", "endpointport"];
const DEPTH_MAX: u32 = 16;
/// Up to here, a float holds every integer.
const RESULT_MAX: f64 = 9e15;

/// The formula's value, rounded towards zero; `None` for a text that is not meant as one.
pub(crate) fn evaluate(text: &str, values: [u64; 3]) -> Option<Result<i64, String>> {
    let text = text.to_ascii_lowercase().replace("${", "{");
    let is_arithmetic =
        |rest: &str| rest.contains(['*', '/']) && !rest.contains(['"', '%', ',', ':']);
    let is_meant = ["least(", "greatest(", "sum(", "log("]
        .iter()
        .any(|start| text.trim_start().starts_with(start))
        || text.trim_start().strip_prefix('{').is_some_and(is_arithmetic)
        || VARIABLES.iter().any(|name| text.contains(name));
    is_meant.then(|| {
        let mut parser = Parser { rest: &text, values };
        let value = parser.sum(0)?;
        match parser.rest.trim() {
            "" if value.abs() < RESULT_MAX => Ok(value as i64),
            "" => Err("its value is undefined or too large".to_owned()),
            rest => Err(format!("unexpected `{rest:.20}`")),
        }
    })
}

struct Parser<'a> {
    rest: &'a str,
    values: [u64; 3],
}

impl Parser<'_> {
    /// The next character, if it is one of these.
    fn take(&mut self, choices: &str) -> Option<char> {
        self.rest = self.rest.trim_start();
        let found = self.rest.chars().next().filter(|next| choices.contains(*next))?;
        self.rest = &self.rest[1..];
        Some(found)
    }

    fn close(&mut self, bracket: &str, value: f64) -> Result<f64, String> {
        self.take(bracket).map(|_| value).ok_or_else(|| format!("`{bracket}` is missing"))
    }

    fn sum(&mut self, depth: u32) -> Result<f64, String> {
        let mut value = self.product(depth)?;
        while let Some(operator) = self.take("+-") {
            value += self.product(depth)? * if operator == '-' { -1.0 } else { 1.0 };
        }
        Ok(value)
    }

    fn product(&mut self, depth: u32) -> Result<f64, String> {
        let mut value = self.operand(depth)?;
        while let Some(operator) = self.take("*/") {
            value = match (operator, self.operand(depth)?) {
                ('*', factor) => value * factor,
                (_, 0.0) => return Err("it divides by zero".to_owned()),
                (_, divisor) => (value / divisor).trunc(),
            };
        }
        Ok(value)
    }

    fn operand(&mut self, depth: u32) -> Result<f64, String> {
        if depth > DEPTH_MAX {
            return Err(format!("it is nested more than {DEPTH_MAX} deep"));
        }
        match self.take("-({") {
            Some('-') => return Ok(-self.operand(depth + 1)?),
            Some(open) => {
                let value = self.sum(depth + 1)?;
                return self.close(if open == '(' { ")" } else { "}" }, value);
            }
            None => {}
        }
        let length = self
            .rest
            .find(|c: char| !c.is_ascii_alphanumeric() && c != '.')
            .unwrap_or(self.rest.len());
        let word;
        (word, self.rest) = self.rest.split_at(length);
        if self.take("(").is_some() {
            return self.call(word, depth + 1);
        }
        let variable =
            VARIABLES.iter().position(|name| *name == word).map(|at| self.values[at] as f64);
        variable.or(word.parse().ok().filter(|number: &f64| number.is_finite())).ok_or_else(|| {
            format!("expected a number, DBInstanceClassMemory, DBInstanceVCPU or EndPointPort, not `{word:.40}`")
        })
    }

    fn call(&mut self, function: &str, depth: u32) -> Result<f64, String> {
        let mut value = self.sum(depth)?;
        let combine: fn(f64, f64) -> f64 = match function {
            "log" => return self.close(")", value.max(1.0).log2().trunc()),
            "least" => f64::min,
            "greatest" => f64::max,
            "sum" => |left, right| left + right,
            _ => return Err(format!("expected GREATEST, LEAST, SUM or log, not `{function:.40}`")),
        };
        while self.take(",").is_some() {
            value = combine(value, self.sum(depth)?);
        }
        self.close(")", value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(text: &str) -> Option<Result<i64, String>> {
        evaluate(text, [16 << 30, 2, 5432])
    }

    #[test]
    fn the_usual_formulas_have_their_values_and_other_text_is_none() {
        for (text, wanted) in [
            ("LEAST({DBInstanceClassMemory/9531392},5000)", 1802),
            ("SUM({DBInstanceClassMemory/12038}, -50003)", 1_377_133),
            ("GREATEST(${DBInstanceVCPU/2},8)", 8),
            ("{DBInstanceClassMemory*3/4}", 12 << 30),
            (
                "GREATEST({log(DBInstanceClassMemory/805306368)*45},{log(DBInstanceClassMemory/8187281408)*1000})",
                1000,
            ),
            ("greatest(DBInstanceVCPU/2, 8)", 8),
        ] {
            assert_eq!(of(text), Some(Ok(wanted)), "{text}");
        }
        assert_eq!(
            ["64MB", "{a,b}", "{%m/%p}", r#"{"a": "/b"}"#, "summer"].map(of),
            [const { None }; 5]
        );
        for text in [
            "LEAST(1",
            "{1/0}",
            "{AllocatedStorage/2}",
            "{DBInstanceVCPU} x",
            "{1e99*2}",
            &"sum(".repeat(9000),
        ] {
            assert!(matches!(of(text), Some(Err(_))), "{text}");
        }
    }

    #[test]
    fn braces_around_any_text_do_not_change_its_value() {
        let pieces = ["2", "7", "-", "*", "/", "(", ")", "log(", "DBInstanceVCPU", "é", " "];
        for seed in 0..20_000_u64 {
            let random = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes();
            let text: String =
                random[..5].iter().map(|byte| pieces[usize::from(*byte) % pieces.len()]).collect();
            if let Some(Ok(value)) = of(&format!("sum({{{text}}})")) {
                assert_eq!(of(&format!("least({text})")), Some(Ok(value)), "{text}");
            }
        }
    }
}
