//! The client's prepared statements, and which of them each server has (F8).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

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
    /// The `Parse` of every statement that a server has confirmed to the client.
    confirmed: BTreeMap<Name, Message>,
    /// What the active server will have if the outstanding messages succeed; none for a closed statement.
    pending: BTreeMap<Name, Option<Message>>,
    servers: [OnServer; 2],
    named_bytes: usize,
}

impl Statements {
    pub fn bytes(&self) -> usize {
        self.named_bytes
    }

    pub fn get(&self, name: &[u8]) -> Option<&Message> {
        self.confirmed.get(name)
    }

    /// The class of the statement that the next message would find under this name.
    pub fn class(&self, name: &[u8]) -> Option<&Arc<Class>> {
        self.pending.get(name).map_or_else(|| self.get(name), Option::as_ref)?.class.as_ref()
    }

    /// The statement, if the client has it and the active server does not.
    pub fn missing(&self, side: Side, name: &[u8]) -> Option<&Message> {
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
    pub fn define(&mut self, name: Name, parse: Message) {
        self.forget(&name, None);
        self.named_bytes += if name.is_empty() { 0 } else { parse.size() };
        self.confirmed.insert(name, parse);
    }

    /// The server has the client's statement of this name.
    pub fn add_to(&mut self, side: Side, name: Name) {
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
        if let Some(parse) = self.confirmed.remove(name).filter(|_| !name.is_empty()) {
            self.named_bytes -= parse.size();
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

    /// This server has dropped all named statements.
    pub fn forget_all(&mut self, side: Side) {
        let names: Vec<_> =
            self.confirmed.keys().filter(|name| !name.is_empty()).cloned().collect();
        names.iter().for_each(|name| self.forget(name, Some(side)));
    }

    /// A query of the proxy's own has destroyed this server's unnamed statement.
    pub fn lose_unnamed(&mut self, side: Side) {
        self.servers[side as usize].current.remove(&Name::new());
    }

    /// The names that this server must close before its next request.
    pub fn take_outdated(&mut self, side: Side) -> BTreeSet<Name> {
        std::mem::take(&mut self.servers[side as usize].outdated)
    }

    pub fn disconnect(&mut self, side: Side) {
        self.servers[side as usize] = OnServer::default();
    }
}
