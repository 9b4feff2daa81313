//! The decoded records that the archiver of format 1 has read for its next log object.

use protocol::Record;
use types::{GroupId, Lsn};

use super::tail::Buffer;
use crate::source::{Cluster, Pulled, Reader, Survey, Tailer, weight};

/// See the module's description.
pub(super) struct Records {
    /// `None` at first and after a gap.
    pub tailer: Option<Tailer>,
    pub records: Vec<Record>,
    pub bytes: usize,
}

impl Records {
    pub fn new(tailer: Option<Tailer>) -> Records {
        Records { tailer, records: Vec::new(), bytes: 0 }
    }
}

impl Buffer for Records {
    fn position(&self) -> Option<Lsn> {
        self.tailer.as_ref().map(|tailer| tailer.position.end)
    }

    fn release(&mut self, bytes_max: usize) -> anyhow::Result<bool> {
        while self.bytes < bytes_max {
            let Some(record) = self.tailer.as_mut().and_then(Tailer::release) else { break };
            self.bytes += weight(&record);
            self.records.push(record);
        }
        Ok(self.bytes >= bytes_max)
    }

    fn wants(&self, group: GroupId) -> bool {
        self.tailer.as_ref().is_some_and(|tailer| tailer.wants(group))
    }

    fn pull(
        &mut self,
        reader: &mut Reader<impl Cluster>,
        survey: &Survey,
        bytes_max: u32,
    ) -> anyhow::Result<Option<bool>> {
        let Some(tailer) = &mut self.tailer else { return Ok(Some(false)) };
        Ok(match reader.pull(survey, tailer.position.end, bytes_max)? {
            Pulled::Batches(batches, upto) => Some(tailer.take(survey.group, batches, upto)),
            Pulled::Forgotten => None,
        })
    }
}
