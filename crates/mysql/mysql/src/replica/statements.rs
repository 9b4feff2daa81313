//! Whether a statement in the binary log gives the same result on a replica. Pure. In doubt it does not.

use mywire::sql::{Token, tokens};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replay {
    /// It only controls a transaction.
    Control,
    Same,
    /// The rows come out the same, but not everything else.
    Similar(&'static str),
    Different(&'static str),
}

pub fn judge(statement: &[u8]) -> Replay {
    let all: Vec<Token<'_>> = tokens(statement).collect();
    let mut words = &all[..];
    while let [set, second, rest @ ..] = words
        && set.is("SET")
        && second.is("STATEMENT")
    {
        words = rest.splitn(2, |token| token.is("FOR")).nth(1).unwrap_or_default();
    }
    let kinds = "TABLE INDEX VIEW EVENT SEQUENCE DATABASE SCHEMA FUNCTION PROCEDURE PACKAGE TRIGGER USER ROLE";
    let is_on = |kind| words.iter().find(|word| word.is(kinds)).is_some_and(|found| found.is(kind));
    let begins = |verbs| words.first().is_some_and(|verb| verb.is(verbs));
    // Whether a backslash escapes depends on the session.
    let is_unclear = statement.contains(&b'\\');
    if begins("BEGIN COMMIT ROLLBACK SAVEPOINT RELEASE XA") {
        Replay::Control
    } else if begins("ALTER")
        && (is_on("SEQUENCE") || is_on("TABLE") && (is_unclear || fills_rows(words)))
    {
        Replay::Different("an ALTER may have computed values")
    } else if begins("CREATE ALTER") && is_on("EVENT") {
        Replay::Similar("a replayed event shows as disabled")
    } else if is_on("TABLE INDEX") && words.iter().any(|word| word.is("FULLTEXT VECTOR")) {
        Replay::Similar("an index depends on the writer's settings")
    } else if begins(
        "CREATE ALTER DROP RENAME TRUNCATE GRANT REVOKE SET FLUSH ANALYZE OPTIMIZE REPAIR",
    ) {
        Replay::Same
    } else {
        Replay::Different("a change was logged as a statement")
    }
}

/// Whether an `ALTER TABLE` may put anything but constants into existing rows, or choose among them.
fn fills_rows(words: &[Token<'_>]) -> bool {
    (0..words.len()).any(|index| {
        let (word, rest) = (words[index], &words[index + 1..]);
        word.is("AS IGNORE ORDER SERIAL TABLESPACE VERSIONING")
            || word.is("AUTO_INCREMENT") && !matches!(rest, [Token::Symbol(b'='), ..])
            || word.is("DEFAULT") && !begins_with_constant(rest)
    })
}

fn begins_with_constant(words: &[Token<'_>]) -> bool {
    match words {
        [] | [Token::Symbol(b',') | Token::Quoted(b'\''), ..] => true,
        [Token::Symbol(b'-' | b'+'), rest @ ..] => begins_with_constant(&rest[..rest.len().min(1)]),
        [Token::Word(digits), ..] if digits.iter().all(u8::is_ascii_digit) => true,
        [prefix, Token::Quoted(b'\''), ..] if prefix.is("B X") => true,
        [word, ..] => word.is("NULL TRUE FALSE CHARSET CHARACTER COLLATE"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_may_compute_values_is_not_replayed() {
        for statement in [
            "ALTER TABLE t ADD token CHAR(36) NOT NULL DEFAULT UUID()",
            "/* migration */ alter online table t add n double default (1 + rand())",
            "SET STATEMENT lock_wait_timeout = 1 FOR ALTER TABLE t ADD at DATETIME DEFAULT SYSDATE",
            "SET STATEMENT a = 1 FOR SET STATEMENT b = 2 FOR ALTER TABLE t ADD u UUID DEFAULT UUID()",
            "/*!50001 ALTER TABLE t ADD id INT AUTO_INCREMENT PRIMARY KEY */",
            "ALTER TABLE t ADD n INT DEFAULT @n",
            "ALTER TABLE t ADD n INT DEFAULT NEXT VALUE FOR s",
            "ALTER TABLE t COMMENT '\\', ADD u UUID DEFAULT UUID() -- '",
            "ALTER IGNORE TABLE t ADD UNIQUE (n)",
            "UPDATE t SET n = RAND()",
            "",
        ] {
            assert!(matches!(judge(statement.as_bytes()), Replay::Different(_)), "{statement}");
        }
    }

    #[test]
    fn ordinary_migrations_are_replayed() {
        for statement in [
            "ALTER TABLE t ADD n INT DEFAULT -1, ADD s TEXT DEFAULT 'uuid()', ADD b BIT DEFAULT b'0'",
            "ALTER TABLE event ALTER n DROP DEFAULT, AUTO_INCREMENT = 5, DEFAULT CHARSET utf8mb4",
            "CREATE TABLE t (id SERIAL, token UUID DEFAULT UUID())",
            "ALTER DEFINER=`a`@`b` VIEW v AS SELECT 1",
            "DROP EVENT e",
        ] {
            assert_eq!(judge(statement.as_bytes()), Replay::Same, "{statement}");
        }
    }
}
