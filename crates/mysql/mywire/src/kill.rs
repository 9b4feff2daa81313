//! Reads a `KILL` statement, so that it can be passed to another server. Pure.

use crate::sql::{Lexer, Syntax, Token};

/// A `KILL` statement that the server has accepted.
#[derive(Debug, PartialEq, Eq)]
pub struct Kill<'a> {
    /// Its keywords up to the target, such as `KILL SOFT QUERY`.
    keywords: String,
    /// In `KILL USER`, the text that names the user.
    user: Option<&'a [u8]>,
}

impl<'a> Kill<'a> {
    /// Reads a statement. Without one, as for the protocol's own command, the connection is meant.
    #[must_use]
    pub fn read(statement: &'a [u8]) -> Kill<'a> {
        let all = Lexer::new(statement, Syntax::default());
        let mut tokens = all.skip_while(|(token, _)| !token.is("KILL")).skip(1).peekable();
        let mut keywords = "KILL".to_owned();
        for choices in ["HARD SOFT", "CONNECTION QUERY"] {
            if let Some((_, span)) = tokens.next_if(|(token, _)| token.is(choices)) {
                keywords.push(' ');
                keywords.push_str(&String::from_utf8_lossy(&statement[span]));
            }
        }
        let user = match (tokens.next(), tokens.next()) {
            (Some((word, _)), Some((next, span)))
                if word.is("USER") && next != Token::Symbol(b'(') =>
            {
                Some(&statement[span.start..])
            }
            _ => None,
        };
        Kill { keywords, user }
    }

    /// The same statement for a connection id. The original may have an expression that only its session can compute.
    #[must_use]
    pub fn of_connection(&self, id: u64) -> String {
        format!("{} {id}", self.keywords)
    }

    /// The same for a query id.
    #[must_use]
    pub fn of_query(&self, id: u64) -> String {
        format!("{} ID {id}", self.keywords)
    }

    /// The statement, if it names a user.
    #[must_use]
    pub fn of_user(&self) -> Option<Vec<u8>> {
        Some([self.keywords.as_bytes(), b" USER ", self.user?].concat())
    }
}

/// The id in the server's message about an unknown one, in any language.
#[must_use]
pub fn id_in(message: &[u8]) -> Option<u64> {
    let digits = message.split(|byte| !byte.is_ascii_digit()).max_by_key(|digits| digits.len())?;
    str::from_utf8(digits).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kill_keeps_its_kind_and_loses_its_expression() {
        for (statement, passed) in [
            ("", "KILL 7"),
            ("KILL @query", "KILL 7"),
            ("KILL USER() + 7", "KILL 7"),
            ("/* KILL QUERY */ kill soft connection ?", "KILL soft connection 7"),
            ("SET STATEMENT sql_mode = '' FOR KILL /*!50000 QUERY */ 3 + 4", "KILL QUERY 7"),
        ] {
            let kill = Kill::read(statement.as_bytes());
            assert_eq!((kill.of_connection(7).as_str(), kill.of_user()), (passed, None));
        }
        assert_eq!(Kill::read(b"KILL HARD QUERY ID @id").of_query(7), "KILL HARD QUERY ID 7");
        let of_user = Kill::read(b"KILL QUERY user 'a b'@'%'").of_user();
        assert_eq!(of_user.as_deref(), Some(&b"KILL QUERY USER 'a b'@'%'"[..]));
    }

    #[test]
    fn the_id_is_found_anywhere_in_a_message() {
        assert_eq!(id_in(b"Unknown thread id: 33554440"), Some(33_554_440));
        assert_eq!(id_in(b"Thread 12 ist unbekannt"), Some(12));
        assert_eq!(id_in(b"Unknown"), None);
    }
}
