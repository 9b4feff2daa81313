//! Keeps a repeated import command from replacing the database that its first run has imported (`import-fills-once`).
//!
//! The old source is quiet by then, so nothing else would refuse that. Sources are not told apart, because one server can
//! have many addresses.

use anyhow::bail;
use backup::Time;
use migrate::Context;
use migrate::import::Source;

use crate::Progress;
use crate::migration::{Destination, Step};
use crate::records::imports::{self, Cutovers, Id};
use crate::volumes::has_unfinished_import;

/// What a command has found under the import's name.
pub(super) struct Guard<'a> {
    name: &'a str,
    step: Step,
    /// Whether the step ends by giving the name to the import.
    cuts_over: bool,
    volume: Option<Id>,
    record: Option<Cutovers>,
}

impl<'a> Guard<'a> {
    /// Refuses a step that would replace an imported volume by accident, and says what `--replace` is going to do.
    /// With `again`, the user has said that it is no accident.
    pub fn check(
        context: &Context,
        (from, Destination { name, replace, .. }): (&str, Destination<'a>),
        (step, again): (Step, bool),
        progress: &dyn Progress,
    ) -> anyhow::Result<Guard<'a>> {
        let is_directory = matches!(Source::parse(from), Ok(Source::Directory(_)));
        let cuts_over = matches!(step, Step::CutOver | Step::CutOverAfterShutdown)
            || step == Step::Copy && is_directory;
        let volume = context.ask("look for the volume", |control| control.volume_named(name))?;
        let record =
            context.ask("look for earlier imports", |control| imports::get(control, name))?;
        let guard = Guard { name, step, cuts_over, volume: volume.map(|it| Id(it.id)), record };
        if replace && guard.volume.is_none() {
            progress.warn(&format!(
                "there is no volume {name} to replace, so the import creates a new one; `sixfold volume list` shows those that exist"
            ));
        }
        let Some(earlier) = guard.earlier() else { return Ok(guard) };
        let imported = format!("volume {name} was already imported, at {}", earlier.last);
        let cleanup = "If that command was interrupted, --cancel removes what it has left behind.";
        if !replace {
            bail!(
                "{imported}; there is nothing left to do. For another copy, choose another name with --volume.\n{cleanup}"
            );
        }
        // An unfinished import alone proves nothing: a cutover that is killed at its end leaves one.
        let is_prepared = earlier.given_up == guard.volume
            && context.ask("list the volumes", |control| has_unfinished_import(control, name))?;
        // An import of a directory has only one step, so `--replace` cannot mean "finish the earlier one".
        if cuts_over && !is_directory && !again && !is_prepared {
            bail!(
                "{imported}, and another import would lack whatever has been written to it since; nothing was changed. To \
                 replace it all the same, add --again.\n{cleanup}"
            );
        }
        progress.warn(&format!(
            "{imported}; this import replaces it, and lacks whatever has been written to it since"
        ));
        Ok(guard)
    }

    /// The record, if the volume that has the name comes from an import.
    fn earlier(&self) -> Option<Cutovers> {
        self.record.filter(|record| self.volume.is_some() && self.volume != record.original)
    }

    /// Runs the step, and keeps the record.
    pub fn run<T>(
        &self,
        context: &Context,
        step: impl FnOnce() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let (name, control) = (self.name, &context.control);
        let store = |record| {
            context
                .ask("record the import", |control| imports::set(control, name, Some(record), None))
        };
        if !self.cuts_over {
            if let Some(earlier) = self.earlier().filter(|_| self.step == Step::Copy) {
                store(Cutovers { given_up: self.volume, ..earlier })?;
            }
            return step();
        }
        let first = Cutovers { original: self.volume, last: Time::now(), given_up: None };
        let record = self.earlier().unwrap_or(first);
        let version = store(record)?;
        let outcome = step();
        // What is stored already protects the volume, so the writes below may fail.
        if outcome.is_ok() {
            let ended = Cutovers { last: Time::now(), given_up: None, ..record };
            imports::set(control, name, Some(ended), None).ok();
        } else if control.volume_named(name).is_ok_and(|now| now.map(|it| Id(it.id)) == self.volume)
        {
            imports::set(control, name, self.record, Some(version)).ok();
        }
        outcome
    }
}
