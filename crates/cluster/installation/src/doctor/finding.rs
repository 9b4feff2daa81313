//! What a check reports.

use serde::Serialize;

/// How bad a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Level {
    /// Nothing is wrong.
    Ok,
    /// It could not be checked.
    Skipped,
    /// Databases work, but with less protection than they should have.
    Warning,
    /// Something does not work, or is about to stop.
    Failure,
}

impl Level {
    /// As in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Level::Ok => "ok",
            Level::Skipped => "skipped",
            Level::Warning => "warning",
            Level::Failure => "failure",
        }
    }
}

/// One result of a check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Finding {
    /// The check's name.
    pub check: &'static str,
    /// How bad it is.
    pub level: Level,
    /// What was found.
    pub message: String,
    /// Every warning and failure has one.
    pub remedy: Option<String>,
}

impl Finding {
    /// Nothing could be checked.
    pub fn unusable(error: &anyhow::Error) -> Finding {
        let remedy = "run this as root on a host that `sixfold init` or `join` has set up, or select one with --config, \
            --control or --dir; if a certificate has expired, run `sixfold cert renew`";
        let (message, remedy) = (format!("{error:#}"), Some(remedy.to_owned()));
        Finding { check: "setup", level: Level::Failure, message, remedy }
    }
}

/// The findings of one check.
pub(crate) struct Findings {
    check: &'static str,
    pub all: Vec<Finding>,
}

impl Findings {
    pub fn new(check: &'static str) -> Findings {
        Findings { check, all: Vec::new() }
    }

    fn push(&mut self, level: Level, message: String, remedy: Option<String>) {
        self.all.push(Finding { check: self.check, level, message, remedy });
    }

    /// A warning or a failure.
    pub fn problem(&mut self, level: Level, message: impl Into<String>, remedy: impl Into<String>) {
        self.push(level, message.into(), Some(remedy.into()));
    }

    pub fn skip(&mut self, message: impl Into<String>) {
        self.push(Level::Skipped, message.into(), None);
    }

    /// Says what was found in order, unless there is a warning or a failure.
    pub fn otherwise(&mut self, message: impl Into<String>) {
        if self.all.iter().all(|finding| finding.level < Level::Warning) {
            self.push(Level::Ok, message.into(), None);
        }
    }
}
