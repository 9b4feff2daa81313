//! The queue of page reads that wait for the disk threads (rule N29).

use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, PoisonError};

use wire::Message;

use crate::requester::Requester;

/// Beyond this a reader loop does the read itself, which slows its clients down.
const WAITING_MAX: usize = 32;

#[derive(Default)]
struct Queue {
    reads: VecDeque<(Requester, Message)>,
    is_closed: bool,
}

#[derive(Default)]
pub(crate) struct DiskReads {
    queue: Mutex<Queue>,
    changed: Condvar,
}

impl DiskReads {
    /// Queues a read, or gives it back.
    pub(crate) fn push(&self, from: Requester, message: Message) -> Option<Message> {
        let mut queue = env::lock(&self.queue);
        if queue.reads.len() >= WAITING_MAX {
            return Some(message);
        }
        queue.reads.push_back((from, message));
        drop(queue);
        self.changed.notify_one();
        None
    }

    /// Waits for a read; `None` once the node stops.
    pub(crate) fn pop(&self) -> Option<(Requester, Message)> {
        let is_idle = |queue: &mut Queue| queue.reads.is_empty() && !queue.is_closed;
        let queue = self.changed.wait_while(env::lock(&self.queue), is_idle);
        queue.unwrap_or_else(PoisonError::into_inner).reads.pop_front()
    }

    pub(crate) fn close(&self) {
        *env::lock(&self.queue) = Queue { reads: VecDeque::new(), is_closed: true };
        self.changed.notify_all();
    }
}
