//! Reads `pg_hba.conf` and every file that it names.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};

use super::tokens::{self, Field};

/// As in PostgreSQL 16.
const DEPTH_MAX: usize = 10;
const BYTES_MAX: u64 = 16 << 20;

/// When each file or directory last changed, in microseconds since 1970.
pub(super) type ChangeTimes = BTreeMap<PathBuf, i64>;

#[derive(Default)]
pub(super) struct RuleFiles {
    pub changed: ChangeTimes,
    /// By file and line, with each `@file` replaced by its content.
    lines: BTreeMap<(PathBuf, usize), Vec<Field>>,
    /// The optional files that do not exist.
    absent: Vec<PathBuf>,
    bytes: u64,
}

impl RuleFiles {
    pub fn read(path: &Path) -> anyhow::Result<RuleFiles> {
        let mut files = RuleFiles::default();
        files.add_rules(path, 0)?;
        Ok(files)
    }

    /// Counts an optional file that was there `before` as changed when its directory last was.
    pub fn note_removals(&mut self, before: &ChangeTimes) {
        for path in self.absent.iter().filter(|path| before.contains_key(*path)) {
            let directory = path.ancestors().find_map(|above| above.metadata().ok());
            self.changed.insert(path.clone(), directory.as_ref().map_or(i64::MAX, change_time));
        }
    }

    pub fn line(&self, path: &Path, number: usize) -> Option<&[Field]> {
        self.lines.get(&(path.canonicalize().ok()?, number)).map(Vec::as_slice)
    }

    fn add_rules(&mut self, path: &Path, depth: usize) -> anyhow::Result<()> {
        let lines = self.expanded_lines(path, depth)?;
        let canonical = path.canonicalize()?;
        for (number, fields) in lines {
            if let [directive, name] = &fields[..] {
                let named = path.with_file_name("").join(&name[0].text);
                for included in self.included(&directive[0].text, named)? {
                    self.add_rules(&included, depth + 1)?;
                }
            }
            self.lines.insert((canonical.clone(), number), fields);
        }
        Ok(())
    }

    fn included(&mut self, directive: &str, named: PathBuf) -> anyhow::Result<Vec<PathBuf>> {
        let is_included = |path: &PathBuf| {
            let name = path.file_name().unwrap_or_default().as_encoded_bytes();
            name.ends_with(b".conf") && !name.starts_with(b".") && !path.is_dir()
        };
        Ok(match directive {
            "include" => vec![named],
            "include_if_exists" if named.exists() => vec![named],
            "include_if_exists" => {
                self.absent.push(named);
                Vec::new()
            }
            "include_dir" => {
                self.note_change(&named)?;
                let paths = fs::read_dir(&named)?.map(|entry| Ok(entry?.path()));
                let paths: Vec<PathBuf> = paths.collect::<anyhow::Result<_>>()?;
                paths.into_iter().filter(is_included).collect()
            }
            _ => Vec::new(),
        })
    }

    /// No field of the result is empty.
    fn expanded_lines(
        &mut self,
        path: &Path,
        depth: usize,
    ) -> anyhow::Result<Vec<(usize, Vec<Field>)>> {
        ensure!(depth <= DEPTH_MAX, "{} is nested more than {DEPTH_MAX} deep", path.display());
        self.bytes += self.note_change(path)?;
        ensure!(self.bytes <= BYTES_MAX, "the rules have more than {} MiB", BYTES_MAX >> 20);
        let bytes = fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
        self.note_change(path)?; // again, in case it has changed meanwhile
        let mut lines = tokens::lines(&String::from_utf8_lossy(&bytes));
        for (_, fields) in &mut lines {
            for field in &mut *fields {
                for token in std::mem::take(field) {
                    let name = token.text.strip_prefix('@');
                    let Some(name) = name.filter(|name| !token.is_quoted && !name.is_empty())
                    else {
                        field.push(token);
                        continue;
                    };
                    let list =
                        self.expanded_lines(&path.with_file_name("").join(name), depth + 1)?;
                    field.extend(list.into_iter().flat_map(|(_, fields)| fields).flatten());
                }
            }
            fields.retain(|field| !field.is_empty());
        }
        Ok(lines)
    }

    /// Returns the size.
    fn note_change(&mut self, path: &Path) -> anyhow::Result<u64> {
        let file = path.metadata().with_context(|| format!("cannot read {}", path.display()))?;
        // A link may have been turned to an older file.
        self.changed.insert(
            path.to_owned(),
            change_time(&file).max(change_time(&path.symlink_metadata()?)),
        );
        Ok(file.len())
    }
}

fn change_time(file: &fs::Metadata) -> i64 {
    file.ctime() * 1_000_000 + file.ctime_nsec() / 1000
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::super::tokens::Token;
    use super::*;

    fn written(fields: &[Field]) -> String {
        let token = |token: &Token| {
            let quote = if token.is_quoted { "\"" } else { "" };
            format!("{quote}{}{quote}", token.text.replace('"', "\"\""))
        };
        let field = |field: &Field| field.iter().map(token).collect::<Vec<_>>().join(", ");
        fields.iter().map(field).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn lists_includes_and_continued_lines_are_followed() -> anyhow::Result<()> {
        let scratch = tempfile::tempdir()?;
        let path = |name| scratch.path().join(name);
        fs::create_dir(path("more"))?;
        fs::write(
            path("main"),
            "include_dir more\ninclude_if_exists none\nhost \\\r\n a\"l\"l,\"@x\" b ,c#d",
        )?;
        fs::write(path("more/a.conf"), "\nhost all @names,z all trust")?;
        fs::write(path("more/names"), "\"all\" # nobody\n+x y")?;
        let files = RuleFiles::read(&path("main"))?;
        let line = |name, number| files.line(&path(name), number).map(written).unwrap_or_default();
        assert_eq!(line("main", 3), r#"host all, "@x" b c"#);
        assert_eq!(line("more/a.conf", 2), r#"host all "all", +x, y, z all trust"#);
        assert_eq!(files.changed.len(), 4);
        let mut later = RuleFiles::read(&path("main"))?;
        later.note_removals(&files.changed);
        assert_eq!(later.changed, files.changed);
        later.note_removals(&[(path("none"), 1)].into());
        assert_eq!(later.changed[&path("none")], change_time(&scratch.path().metadata()?));
        fs::write(path("more/names"), "@names")?;
        let error = RuleFiles::read(&path("main")).err().context("a cycle was accepted")?;
        assert!(error.to_string().contains("nested"), "{error}");
        Ok(())
    }

    fn any_token() -> impl Strategy<Value = Token> {
        prop_oneof![
            "[a-z+@/é]{1,5}".prop_map(|text| Token { text, is_quoted: false }),
            "[a \",#é\\\\]{0,5}".prop_map(|text| Token { text, is_quoted: true }),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]
        #[test]
        fn tokens_survive_being_written_and_read(fields in vec(vec(any_token(), 1..4), 0..6)) {
            let text = written(&fields) + " # a comment";
            prop_assert_eq!(tokens::lines(&text), vec![(1, fields)]);
        }
    }
}
