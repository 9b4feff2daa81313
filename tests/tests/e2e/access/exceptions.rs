//! The manual's reasons for which a way in may refuse a client that the server admits. Nothing excuses the opposite.

use super::catalog::Hash;
use super::client::{CONSOLE, Challenge, Login, NAME_BYTES_MAX, Outcome, truncated};
use super::plan::Round;
use super::rules::SCRAM;
use super::site::Way;

/// See `docs/use/pooling.md`.
pub fn of_pooling(way: &Way, round: &Round, login: &Login) -> Option<&'static str> {
    if login.user == CONSOLE
        || login.user.contains(char::is_control)
        || login.database.len() > NAME_BYTES_MAX
    {
        return Some("an unsupported name");
    }
    let role = round.catalog.role(truncated(&login.user))?;
    let hash = role.hash.filter(|_| !role.is_expired);
    let rules = round.rules_of(way.leads_to_replica);
    let [Some(client), Some(router)] =
        [login, &round.as_router(login)].map(|login| rules.method(&round.catalog, login))
    else {
        return Some("a rule that only the server can match");
    };
    match (client, hash) {
        ("trust" | "md5" | SCRAM, _) | ("password", Some(Hash::Scram)) => {}
        _ => return Some("an unsupported method"),
    }
    match (router, hash) {
        ("trust", _) | ("md5", Some(Hash::Md5)) => None,
        ("md5" | SCRAM, Some(Hash::Scram)) => (client == "trust").then_some("no SCRAM key"),
        _ => Some("the router is not admitted"),
    }
}

/// See `docs/use/write-forwarding.md`.
pub fn of_forwarding(at_writer: &Outcome, at_replica: &Outcome) -> Option<&'static str> {
    let challenges = [at_writer, at_replica].map(|outcome| match outcome {
        Outcome::Admitted { challenge, .. } => Some(*challenge),
        _ => None,
    });
    match challenges {
        [_, None] => Some("the replica's own rules"),
        [Some(Challenge::Nothing), _] | [Some(Challenge::Scram), Some(Challenge::Scram)] => None,
        _ => Some("no SCRAM key"),
    }
}
