//! Quotes the output of PostgreSQL's programs in an error. It may echo a dump, which has secrets.

/// What follows one of these on a line is a password, its verifier or a connection string.
const BEFORE_SECRET: [&str; 7] = [
    "password '",
    "password e'",
    "password\" '",
    "password\" e'",
    "password=",
    "connection '",
    "connection e'",
];

/// The last `count` lines that say something, indented and without secrets.
pub(crate) fn last_lines(output: &str, count: usize) -> String {
    let lines = output.lines().filter(|line| !line.trim().is_empty() && !line.ends_with(" ok"));
    let lines: Vec<String> = lines.map(without_secret).collect();
    format!("  {}", lines[lines.len().saturating_sub(count)..].join("\n  "))
}

/// The first `count` lines, in the same form.
pub(crate) fn first_lines(output: &str, count: usize) -> String {
    let first: Vec<&str> =
        output.lines().filter(|line| !line.trim().is_empty()).take(count).collect();
    last_lines(&first.join("\n"), count)
}

/// The server's last error in an excerpt, to be shown first. The programs' language is set to C.
pub(crate) fn cause(excerpt: &str) -> Option<&str> {
    let after = |line| ["ERROR:", "FATAL:"].iter().find_map(|level| str::split_once(line, level));
    excerpt.lines().rev().find_map(after).map(|(_, message)| message.trim())
}

fn without_secret(line: &str) -> String {
    let lower = line.to_ascii_lowercase();
    let ends = BEFORE_SECRET.iter().filter_map(|start| Some(lower.find(start)? + start.len()));
    let kept = ends.min().and_then(|end| line.get(..end));
    kept.map_or_else(|| line.to_owned(), |kept| format!("{kept}[hidden]"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_excerpt_keeps_the_cause_and_no_secret() {
        let output = "ALTER ROLE \"é\" WITH LOGIN PASSWORD 'SCRAM-SHA-256$4096:secret';\n\
            CREATE SUBSCRIPTION s CONNECTION 'postgres://u:secret@h/d password=secret' PUBLICATION p;\n\
            \x20   \"password\" 'secret',\n\
            \x20   \"password\" E'secret',\n\
            Checking roles ok\n\n\
            psql:globals.sql:31: ERROR:  unrecognized configuration parameter \"old\"\n";
        let excerpt = last_lines(output, 10);
        assert!(!excerpt.contains("secret"), "{excerpt}");
        assert!(excerpt.starts_with("  ALTER ROLE \"é\" WITH LOGIN PASSWORD '[hidden]\n"));
        assert_eq!(excerpt.lines().count(), 5);
        assert_eq!(cause(&excerpt), Some("unrecognized configuration parameter \"old\""));
        assert_eq!(cause("all is well"), None);
    }
}
