//! The error that every layer returns to a client.

use registry::{Problem, ProblemCode};

pub(crate) fn problem(code: ProblemCode, message: impl Into<String>) -> Problem {
    Problem { code, message: message.into() }
}
