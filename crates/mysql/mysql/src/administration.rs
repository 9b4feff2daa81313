//! What a host agent asks of a running server.

use anyhow::Context as _;

use crate::dialect::{self, Dialect};
use crate::server::Session;

fn dialect_of(session: &mut Session) -> anyhow::Result<&'static Dialect> {
    Ok(dialect::of_version(
        session.query("SELECT VERSION()")?.value().context("the server has no version")?,
    ))
}

/// Creates an account with all privileges, or gives it those and this password again.
pub fn define_administrator(
    session: &mut Session,
    user: &str,
    password_hash: &str,
) -> anyhow::Result<()> {
    let define = dialect_of(session)?.sql.administrator;
    for host in ["localhost", "%"] {
        session.query(define(user, host, password_hash).trim_end_matches([';', '\n']))?;
    }
    Ok(())
}

pub fn reload_certificate(session: &mut Session) -> anyhow::Result<()> {
    let statement = dialect_of(session)?.sql.reload_certificate;
    Ok(session.query(statement).map(drop)?)
}
