//! Ends the reconciler's wait early.

use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

#[derive(Default)]
pub(crate) struct Wakeup {
    is_due: Mutex<bool>,
    changed: Condvar,
}

impl Wakeup {
    pub fn wake(&self) {
        *self.is_due.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.changed.notify_one();
    }

    pub fn wait(&self, timeout: Duration) {
        let is_due = self.is_due.lock().unwrap_or_else(PoisonError::into_inner);
        let woken = self.changed.wait_timeout_while(is_due, timeout, |is_due| !*is_due);
        *woken.unwrap_or_else(PoisonError::into_inner).0 = false;
    }
}
