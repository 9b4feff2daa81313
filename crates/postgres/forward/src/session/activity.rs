//! Has the writer's `pg_stat_activity` show a statement that runs long on the replica, so that it can be found and
//! cancelled there (F14). Nothing waits for the writer's replies to this.

use pgwire::frames::{body, kind, message, string};
use pgwire::report::Report;

use super::settings::to_literal;
use super::{Message, Session, Side};

const TEXT_BYTES_MAX: usize = 4000;

#[derive(Debug, Default)]
pub(super) struct Activity {
    /// The `Query` or `Parse` of what the replica runs, until it is shown.
    pub running: Option<Message>,
    is_shown: bool,
}

impl Session {
    /// Whether [`Session::show_activity`] has something to do.
    #[must_use]
    pub fn has_activity_to_show(&self) -> bool {
        self.activity.running.is_some() && self.writer.idle.is_some()
    }

    /// The replica's statement has been running for a while.
    pub fn show_activity(&mut self) {
        let Some(running) = self.activity.running.take().filter(|_| self.writer.idle.is_some())
        else {
            return;
        };
        let mut text = string(body(&running.bytes), usize::from(running.kind() == b'P'));
        if let Some(start) = text.get(..TEXT_BYTES_MAX) {
            // It must not end inside a character.
            text = &start[..start.iter().rposition(u8::is_ascii).map_or(0, |last| last + 1)];
        }
        let encoding = String::from_utf8_lossy(string(&self.syntax.encoding, 0)).replace('\'', "");
        let query = format!(
            "/* sixfold */ SET TRANSACTION ISOLATION LEVEL READ COMMITTED; \
             SELECT pg_catalog.set_config('sixfold.activity', \
             pg_catalog.convert_from(pg_catalog.decode({}, 'hex'), '{encoding}'), true) IS NULL\0",
            to_literal(text)
        );
        self.statements.lose_unnamed(Side::Writer);
        self.tell_writer(&message(b'Q', &[query.as_bytes()]));
        self.activity.is_shown = true;
    }

    /// The request has ended. Any message makes the writer show the session as idle again.
    pub(super) fn end_activity(&mut self) {
        if std::mem::take(&mut self.activity).is_shown && self.has_writer {
            self.tell_writer(&message(b'S', &[]));
        }
    }

    fn tell_writer(&mut self, request: &[u8]) {
        self.write_to(Side::Writer, request);
        self.writer.unawaited += 1;
    }

    /// Takes a message of the writer's if it is a reply to this module.
    pub(super) fn skip_reply(&mut self, bytes: &[u8], report: Option<Report<'_>>) -> bool {
        let is_reply = self.writer.unawaited > 0
            && !matches!(report, Some(Report::Canceled | Report::Terminated));
        self.writer.unawaited -= usize::from(is_reply && kind(bytes) == b'Z');
        is_reply
    }
}
