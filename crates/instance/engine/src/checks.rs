//! What restore drills and `verify-volume` give to an engine, and get back.

use std::path::Path;

use serde::Serialize;

/// The most differences that a [`Comparison`]'s text lists; its JSON has them all.
pub const DIFFERENCES_LISTED_MAX: usize = 50;

/// How an engine's tables are checked in a drill.
#[derive(Clone, Copy, Debug)]
pub struct TableChecker {
    /// The check's name in messages.
    pub name: &'static str,
    /// The field of its counts in JSON.
    pub json_field: &'static str,
    /// Options of `sixfold compute` for the scratch server, which must not act on the world.
    pub options: &'static [&'static str],
}

/// The server that a drill has started on this host.
#[derive(Clone, Copy, Debug)]
pub struct ScratchServer<'a> {
    /// The instance's directory.
    pub dir: &'a Path,
    /// Its port.
    pub port: u16,
    /// `--superuser`.
    pub superuser: &'a str,
}

/// What a drill has checked.
#[derive(Clone, Copy, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct TableCounts {
    /// Databases.
    pub databases: u64,
    /// Tables.
    pub tables: u64,
    /// Indexes.
    pub indexes: u64,
}

/// How storage compares with a writer's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// They are identical.
    Same,
    /// They differ.
    Different,
    /// Some kept changing.
    Unsettled,
}

/// The result of `verify-volume`. Its details depend on the engine, which therefore formats them.
#[derive(Clone, Debug)]
pub struct Comparison {
    /// The verdict.
    pub outcome: Outcome,
    /// The report for people.
    pub text: String,
    /// The report as JSON.
    pub json: String,
}
