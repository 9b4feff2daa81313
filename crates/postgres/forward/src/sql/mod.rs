//! What routing needs to know about SQL text. No grammar and no catalog: only a lexer and key words.

mod classify;
mod lexer;
mod parameters;

pub(crate) use classify::NAME_BYTES_MAX;
pub use classify::{Class, Effect, Target, classify};
pub use lexer::{Kind, Lexer, Token};
pub use parameters::{CONSISTENCY, Parameter, ROUTE};
