//! What makes the servers of one replica look like a single server to their clients (rule `servers-act-as-one`). Pure.
//!
//! Each server has a block of connection ids to itself. It passes a client's `KILL`, or request for the process list, to
//! the others (its *peers*), which run that as the same [`Caller`] and so apply their own rules of privilege.

use crate::messages::{Event, frame, number};

/// Together the blocks have 31 bits, because some drivers read an id as a signed number.
pub const BLOCKS: usize = 64;
/// The connection ids in a block.
pub const BLOCK_IDS: u64 = 1 << 25;
/// The query ids in a block.
pub const BLOCK_QUERY_IDS: u64 = 1 << 47;

/// The block of the replica's server with this number.
#[must_use]
pub fn block(server: u64) -> usize {
    (server % BLOCKS as u64) as usize
}

/// Who a session acts as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caller<'a> {
    /// The name with which it has logged in.
    pub user: &'a [u8],
    /// The name of the account that this has matched.
    pub account_user: &'a [u8],
    /// The host of that account.
    pub account_host: &'a [u8],
    /// Its global privileges as the server stores them, with those of its role.
    pub privileges: u64,
}

impl<'a> Caller<'a> {
    /// The kind of command, on a server's socket for the daemon, that runs a statement as a caller. MySQL's protocol does
    /// not use this number.
    pub const COMMAND: u8 = 0x80;

    /// The command for this statement.
    #[must_use]
    pub fn encode(self, statement: &[u8]) -> Vec<u8> {
        let mut command = [&[Caller::COMMAND][..], &self.privileges.to_le_bytes()].concat();
        for name in [self.user, self.account_user, self.account_host] {
            frame(&mut command, &[name]);
        }
        command.extend(statement);
        command
    }

    /// The caller and the statement, from what follows [`Caller::COMMAND`].
    #[must_use]
    pub fn decode(mut rest: &'a [u8]) -> Option<(Caller<'a>, &'a [u8])> {
        let caller = Caller {
            privileges: number(&mut rest)?,
            user: Event::take_frame(&mut rest)?,
            account_user: Event::take_frame(&mut rest)?,
            account_host: Event::take_frame(&mut rest)?,
        };
        Some((caller, rest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caller_survives_its_encoding() {
        let caller =
            Caller { user: b"ann", account_user: b"", account_host: b"%", privileges: 1 << 40 };
        let command = caller.encode(b"KILL 7");
        assert_eq!(Caller::decode(&command[1..]), Some((caller, &b"KILL 7"[..])));
        assert_eq!(Caller::decode(&command[1..12]), None);
    }
}
