//! An operation as every front end shows it. The JSON field names and states are a contract.

use std::fmt;

use backup::Time;
use serde::Serialize;

use super::claim::EXPIRES_AFTER;
use super::kinds::kind_of;
use super::record::Record;
use crate::progress::FOLLOWING;

const IMPORT: &str = "import";
const IMPORT_STEPS: [&str; 2] = ["copy and follow the source", "cut over"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    Running,
    /// No process runs it.
    Interrupted,
    Cancelling,
    Failed,
}

#[derive(Clone, Debug, Serialize)]
pub struct Summary {
    /// Its cluster or volume.
    pub name: String,
    pub id: String,
    pub kind: &'static str,
    pub state: State,
    /// The present step, counted from 1.
    pub step: usize,
    pub steps: usize,
    pub step_name: &'static str,
    /// That step's last line of progress.
    pub detail: Option<String>,
    /// Why the last attempt has failed.
    pub problem: Option<String>,
    pub begun: Option<String>,
    /// The process that runs it.
    pub runner: Option<String>,
    /// Whether an import is ready for its cutover.
    pub is_caught_up: bool,
    /// The kind as in a sentence.
    #[serde(skip)]
    pub noun: &'static str,
}

impl State {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            State::Running => "running",
            State::Interrupted => "interrupted",
            State::Cancelling => "cancelling",
            State::Failed => "failed",
        }
    }
}

impl Record {
    #[must_use]
    pub fn summary(&self) -> Summary {
        let document = &self.stored.value;
        let (advance, origin) = (&document.advance, document.entry.origin);
        let kind = kind_of(self.operation());
        let steps = kind.map_or(IMPORT_STEPS.to_vec(), |kind| kind.step_names());
        let at = advance.steps_done.min(steps.len() - 1);
        // A server takes a moment to begin what it has accepted.
        let is_new = !origin.is_command
            && document.renewed == Time::default()
            && origin.begun.is_some_and(|begun| Time::now().since(begun) < EXPIRES_AFTER);
        let is_running = self.is_running();
        let state = if document.has_failed {
            State::Failed
        } else if document.is_cancelled {
            State::Cancelling
        } else if is_running || is_new {
            State::Running
        } else {
            State::Interrupted
        };
        Summary {
            name: self.name.clone(),
            id: origin.id.to_string(),
            kind: kind.map_or(IMPORT, |kind| kind.name()),
            noun: kind.map_or(IMPORT, |kind| kind.noun()),
            state,
            step: at + 1,
            steps: steps.len(),
            step_name: if advance.rolling_back.is_some() { "roll back" } else { steps[at] },
            detail: Some(advance.detail.clone()).filter(|detail| is_running && !detail.is_empty()),
            problem: advance.problem.clone(),
            begun: origin.begun.map(|begun| begun.to_string()),
            runner: document
                .runner
                .as_ref()
                .filter(|_| is_running)
                .map(|runner| runner.name.clone()),
            is_caught_up: is_running && advance.is_caught_up,
        }
    }
}

impl Summary {
    /// The share of its steps that are done.
    #[must_use]
    pub fn percent(&self) -> usize {
        (self.step - 1) * 100 / self.steps
    }
}

/// How far it is, and what to do if it does not go on.
impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Summary { name, step, steps, step_name, .. } = self;
        write!(f, "step {step} of {steps}, {step_name}")?;
        match (self.state, &self.detail, &self.problem) {
            (State::Cancelling, ..) => return f.write_str(": being cancelled"),
            (State::Running, Some(detail), _) => {
                // The step's name has said that already.
                return write!(f, ": {}", detail.strip_prefix(FOLLOWING).unwrap_or(detail));
            }
            (State::Running, None, _) => return Ok(()),
            (State::Failed, _, problem) => {
                return write!(f, ": failed: {}", problem.as_deref().unwrap_or_default());
            }
            (State::Interrupted, _, Some(problem)) => {
                write!(f, ": the last attempt failed ({problem})")?
            }
            (State::Interrupted, _, None) => f.write_str(": no process runs it")?,
        }
        if self.kind == IMPORT {
            f.write_str(
                "; run its `sixfold import` again to resume it, or with --cancel to remove it. Until then, a PostgreSQL \
                 source may keep its WAL and fill its disk",
            )
        } else {
            write!(f, "; `sixfold operation resume {name}` goes on with it")
        }
    }
}
