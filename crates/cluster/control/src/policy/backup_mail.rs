//! Passes messages between the backup agents of nodes that run 0.3.0. Pure, and kept only in memory.

use std::collections::BTreeMap;
use std::time::Instant;

use registry::BackupMail;
use types::NodeId;

use crate::health::liveness::STALE_AFTER;

/// Each node's latest messages.
#[derive(Debug, Default)]
pub(crate) struct Mailboxes(BTreeMap<NodeId, (Instant, BackupMail)>);

impl Mailboxes {
    /// Replaces a node's messages. Returns an entry for every other live node, with only what is meant for this one.
    pub fn exchange(&mut self, sent: BackupMail, now: Instant) -> Vec<BackupMail> {
        let receiver = sent.node;
        self.0.retain(|node, (at, _)| *node != receiver && now.duration_since(*at) < STALE_AFTER);
        let addressed = |(_, mail): &(Instant, BackupMail)| {
            let message = mail.messages.get_key_value(receiver.as_str());
            let messages = message.map(|(to, text)| (to.clone(), text.clone()));
            BackupMail { messages: messages.into_iter().collect(), ..*mail }
        };
        let received = self.0.values().map(addressed).collect();
        self.0.insert(receiver, (now, sent));
        received
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mail(node: &str, to: &[&str]) -> BackupMail {
        let messages = to.iter().map(|to| ((*to).to_owned(), format!("for {to}"))).collect();
        BackupMail { node: node.parse().expect("a name"), process: 1, messages }
    }

    #[test]
    fn a_node_gets_its_own_messages_while_their_sender_is_alive() {
        let (mut mailboxes, now) = (Mailboxes::default(), Instant::now());
        assert_eq!(mailboxes.exchange(mail("a1", &["b1", "c1"]), now), []);
        assert_eq!(mailboxes.exchange(mail("b1", &[]), now), [mail("a1", &["b1"])]);
        assert_eq!(mailboxes.exchange(mail("b1", &[]), now + STALE_AFTER), []);
    }
}
