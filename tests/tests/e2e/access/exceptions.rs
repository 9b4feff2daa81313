//! The manual's reasons for which a way in may refuse a client that the server admits. Nothing excuses the opposite.

use super::catalog::Hash;
use super::client::{CONSOLE, Challenge, Login, NAME_BYTES_MAX, Outcome, truncated};
use super::plan::Round;
use super::rules::SCRAM;

/// See `docs/use/pooling.md`.
pub fn of_pooling(on_replica: bool, round: &Round, login: &Login) -> Option<&'static str> {
    if login.user == CONSOLE
        || login.user.contains(char::is_control)
        || login.database.len() > NAME_BYTES_MAX
    {
        return Some("an unsupported name");
    }
    let role = round.catalog.role(truncated(&login.user))?;
    let hash = role.hash.filter(|_| !role.is_expired);
    let rules = round.rules_of(on_replica);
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

/// The pooler checks the client with both servers' rules, and the replica then forwards the router's login.
pub fn of_pooled_write(round: &Round, login: &Login, at_replica: &Outcome) -> Option<&'static str> {
    if !at_replica.is_admitted() {
        return Some("the replica's own rules");
    }
    let hash = round.catalog.role(truncated(&login.user)).and_then(|role| role.hash);
    let methods = [false, true].map(|on_replica| {
        round.rules_of(on_replica).method(&round.catalog, &round.as_router(login))
    });
    let has_key = hash == Some(Hash::Scram) && methods[1] != Some("trust");
    let lacks_key = (methods[0] != Some("trust") && !has_key).then_some("no SCRAM key");
    of_pooling(true, round, login).or_else(|| of_pooling(false, round, login)).or(lacks_key)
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
