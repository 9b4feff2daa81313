//! PostgreSQL's programs with a server that can be altered, the way a minor release might change it.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};

use crate::Options;
use crate::tools::pg_bin;

/// The instruction that returns from a function.
const RETURN: &[u8] =
    if cfg!(target_arch = "aarch64") { &[0xc0, 0x03, 0x5f, 0xd6] } else { &[0xc3] };

/// One change to the server's program.
#[derive(Clone, Copy, Debug)]
pub enum Change<'a> {
    /// Every string constant or symbol with this ending gets another last character.
    Rename(&'a str),
    /// This function does nothing.
    Skip(&'a str),
}

/// A directory of programs. A change applies to the servers that are started afterwards.
#[derive(Debug)]
pub struct Altered {
    dir: Arc<tempfile::TempDir>,
    real: PathBuf,
}

impl Altered {
    /// The programs under test, unchanged so far.
    ///
    /// # Errors
    /// When the directory cannot be made.
    pub fn new() -> Result<Altered> {
        let (dir, real) =
            (tempfile::Builder::new().prefix("sixfold-altered-").tempdir()?, pg_bin());
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755))?;
        // A copy of the server looks for its libraries and files beside its own directory.
        for name in ["lib", "share"] {
            symlink(real.join("..").join(name), dir.path().join(name))?;
        }
        fs::create_dir(dir.path().join("bin"))?;
        for entry in fs::read_dir(&real).with_context(|| format!("list {}", real.display()))? {
            let entry = entry?;
            symlink(entry.path(), dir.path().join("bin").join(entry.file_name()))?;
        }
        Ok(Altered { dir: Arc::new(dir), real })
    }

    /// The directory of the programs.
    #[must_use]
    pub fn bin(&self) -> PathBuf {
        self.dir.path().join("bin")
    }

    /// Options of a cluster that runs them.
    #[must_use]
    pub fn options(&self, arguments: &[&str]) -> Options {
        let mut options = Options::with(arguments);
        options.environment.push(("SIXFOLD_PG_BIN".to_owned(), self.bin().display().to_string()));
        options.programs = Some(Arc::clone(&self.dir));
        options
    }

    /// Replaces the server by the real one with these changes.
    ///
    /// # Errors
    /// When the real one lacks what is to be changed.
    pub fn change(&self, changes: &[Change<'_>]) -> Result<()> {
        let mut program = fs::read(self.real.join("postgres"))?;
        for change in changes {
            match change {
                Change::Rename(text) => {
                    for end in self.ends_of(text, &program)? {
                        program[end - 1] = b'_';
                    }
                }
                Change::Skip(function) => {
                    let at = self.offset_of(function)?;
                    program[at..at + RETURN.len()].copy_from_slice(RETURN);
                }
            }
        }
        self.replace(&program)
    }

    /// Replaces the server by a shell script, in which `$real` is the real one.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn wrap(&self, script: &str) -> Result<()> {
        let real = self.real.join("postgres");
        self.replace(format!("#!/bin/sh\nreal='{}'\n{script}\n", real.display()).as_bytes())
    }

    fn replace(&self, program: &[u8]) -> Result<()> {
        let new = self.dir.path().join("postgres.new");
        fs::write(&new, program)?;
        fs::set_permissions(&new, fs::Permissions::from_mode(0o755))?;
        Ok(fs::rename(new, self.bin().join("postgres"))?)
    }

    fn ends_of(&self, text: &str, program: &[u8]) -> Result<Vec<usize>> {
        let mut grep = Command::new("grep");
        grep.env("LC_ALL", "C").args(["--text", "--only-matching", "--byte-offset", "-F", text]);
        let found = String::from_utf8(grep.arg(self.real.join("postgres")).output()?.stdout)?;
        let starts = found.lines().filter_map(|line| line.split(':').next()?.parse::<usize>().ok());
        let ends: Vec<_> =
            starts.map(|at| at + text.len()).filter(|end| program[*end] == 0).collect();
        ensure!(!ends.is_empty(), "the server has no string {text}");
        Ok(ends)
    }

    fn offset_of(&self, function: &str) -> Result<usize> {
        let mut objdump = Command::new("objdump");
        objdump.args(["--file-offsets", &format!("--disassemble={function}")]);
        let listing = String::from_utf8(objdump.arg(self.real.join("postgres")).output()?.stdout)?;
        let mut headings = listing.lines().filter_map(|line| line.strip_suffix("):"));
        let heading = headings.find(|line| line.contains(&format!("<{function}")));
        let offset = heading.and_then(|line| line.rsplit_once("0x"));
        let (_, offset) = offset.with_context(|| format!("the server has no {function}"))?;
        Ok(usize::from_str_radix(offset, 16)?)
    }
}
