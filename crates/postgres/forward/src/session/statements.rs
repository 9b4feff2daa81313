//! The client's prepared statements, and which of them each server has (F8).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::statement::{Description, Statement, Syntax};
use super::{Message, Side};
use crate::sql::Class;

/// Most text that a session may keep in named prepared statements.
pub(super) const STATEMENT_BYTES_MAX: usize = 64 << 20;

/// A statement's name; empty for the unnamed one.
pub(super) type Name = Vec<u8>;

#[derive(Debug, Default)]
struct OnServer {
    current: BTreeSet<Name>,
    /// Statements that the client has since closed or replaced through the other server.
    outdated: BTreeSet<Name>,
}

#[derive(Debug, Default)]
pub(super) struct Statements {
    /// Every statement that a server has confirmed to the client.
    confirmed: BTreeMap<Name, Statement>,
    /// What the active server will have if the outstanding messages succeed; none for a closed statement.
    pending: BTreeMap<Name, Option<Message>>,
    servers: [OnServer; 2],
    /// Named statements that have not been offered to the writer.
    unsent: BTreeSet<Name>,
    named_bytes: usize,
    created: u64,
}

impl Statements {
    pub fn bytes(&self) -> usize {
        self.named_bytes
    }

    pub fn get(&self, name: &[u8]) -> Option<&Statement> {
        self.confirmed.get(name)
    }

    /// All names but the empty one.
    pub fn names(&self) -> Vec<Name> {
        self.confirmed.keys().filter(|name| !name.is_empty()).cloned().collect()
    }

    /// The `Parse` of the statement that the next message would find under this name.
    pub fn parse(&self, name: &[u8]) -> Option<&Message> {
        let confirmed = || self.get(name).map(|statement| &statement.parse);
        self.pending.get(name).map_or_else(confirmed, Option::as_ref)
    }

    pub fn class(&self, name: &[u8]) -> Option<&Arc<Class>> {
        self.parse(name)?.class.as_ref()
    }

    /// The statement, if the client has it and the active server does not.
    pub fn missing(&self, side: Side, name: &[u8]) -> Option<&Statement> {
        let is_there =
            self.pending.contains_key(name) || self.servers[side as usize].current.contains(name);
        self.get(name).filter(|_| !is_there)
    }

    pub fn is_pending(&self, name: &[u8]) -> bool {
        self.pending.contains_key(name)
    }

    pub fn expect(&mut self, name: Name, parse: Option<Message>) {
        self.pending.insert(name, parse);
    }

    /// All named statements are about to be dropped.
    pub fn expect_none(&mut self) {
        let names =
            self.confirmed.keys().chain(self.pending.keys()).filter(|name| !name.is_empty());
        let dropped: Vec<_> = names.map(|name| (name.clone(), None)).collect();
        self.pending.extend(dropped);
    }

    pub fn clear_pending(&mut self) {
        self.pending.clear();
    }

    /// Makes this the client's statement of that name. No server has it yet.
    pub fn define(&mut self, name: Name, parse: Message, syntax: Syntax) {
        self.created += 1;
        let (description, number) = (Description::default(), self.created);
        self.restore(name, Statement { parse, description, syntax, number });
    }

    /// The same for one that the client has had before.
    pub fn restore(&mut self, name: Name, statement: Statement) {
        self.forget(&name, None);
        if !name.is_empty() {
            self.named_bytes += statement.parse.size();
            self.unsent.insert(name.clone());
        }
        self.confirmed.insert(name, statement);
    }

    pub fn describe(&mut self, name: &[u8], description: Description) {
        if let Some(statement) = self.confirmed.get_mut(name) {
            statement.description = description;
        }
    }

    /// The server has the client's statement of this name.
    pub fn add_to(&mut self, side: Side, name: Name) {
        if side == Side::Writer {
            self.unsent.remove(&name);
        }
        let server = &mut self.servers[side as usize];
        server.outdated.remove(&name);
        server.current.insert(name);
    }

    /// The server has a statement of this name that is not the client's.
    pub fn add_outdated(&mut self, side: Side, name: Name) {
        self.servers[side as usize].outdated.insert(name);
    }

    /// The client no longer has this statement, and the server `dropped_on` has dropped it.
    pub fn forget(&mut self, name: &[u8], dropped_on: Option<Side>) {
        if let Some(statement) = self.confirmed.remove(name).filter(|_| !name.is_empty()) {
            self.named_bytes -= statement.parse.size();
            self.unsent.remove(name);
        }
        for server in &mut self.servers {
            if server.current.remove(name) {
                server.outdated.insert(name.to_vec());
            }
        }
        if let Some(side) = dropped_on {
            self.servers[side as usize].outdated.remove(name);
        }
    }

    pub fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// The statements to offer to the writer, oldest first.
    pub fn take_unsent(&mut self) -> Vec<Name> {
        let mut names = Vec::from_iter(std::mem::take(&mut self.unsent));
        names.sort_by_key(|name| self.get(name).map(|statement| statement.number));
        names
    }

    /// A query of the proxy's own has destroyed this server's unnamed statement.
    pub fn lose_unnamed(&mut self, side: Side) {
        self.servers[side as usize].current.remove(&Name::new());
    }

    /// The names that this server must close before its next request.
    pub fn take_outdated(&mut self, side: Side) -> BTreeSet<Name> {
        std::mem::take(&mut self.servers[side as usize].outdated)
    }

    /// The writer has a new session.
    pub fn reconnect(&mut self) {
        self.servers[Side::Writer as usize] = OnServer::default();
        self.unsent = self.names().into_iter().collect();
    }
}
