//! The parsers of what an import reads. The commands are tested end to end, in `tests/tests/e2e/migrate`.

mod command_line;
mod parsers;
