//! Numbered commits at a steady pace. Their times say exactly what a restore to any moment must contain.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Result, ensure};
use postgres::Client;

use super::sleep_until;
use super::subject::Subject;

/// The pace beside a load.
pub const TICK_EVERY: Duration = Duration::from_millis(100);

/// It stops when dropped.
pub struct Ticker {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<Result<()>>>,
}

#[derive(Default)]
struct Shared {
    is_stopping: AtomicBool,
    issued: Mutex<Vec<SystemTime>>,
    acknowledged: Mutex<Vec<SystemTime>>,
}

/// A target for a restore.
pub struct Moment {
    time: SystemTime,
    /// As PostgreSQL prints it.
    pub text: String,
}

impl Moment {
    pub fn new(subject: &dyn Subject, time: SystemTime) -> Result<Moment> {
        let row = subject.connect()?.query_one("select $1::timestamptz::text", &[&time])?;
        Ok(Moment { time, text: row.get(0) })
    }
}

impl Ticker {
    pub fn start(subject: &dyn Subject, every: Duration) -> Result<Ticker> {
        let (mut client, shared) = (subject.connect()?, Arc::<Shared>::default());
        client.batch_execute("create table ticks (number int)")?;
        let (own, begun) = (Arc::clone(&shared), Instant::now());
        let thread = std::thread::spawn(move || {
            let mut number = 0;
            loop {
                // The last commit comes after every target: stock recovery stops only at a later one.
                let is_last = own.is_stopping.load(Ordering::Relaxed);
                number += 1;
                own.issued.lock().expect("no panic").push(SystemTime::now());
                client.batch_execute(&format!("insert into ticks values ({number})"))?;
                own.acknowledged.lock().expect("no panic").push(SystemTime::now());
                if is_last {
                    return Ok(());
                }
                sleep_until(begun + every * number);
            }
        });
        Ok(Ticker { shared, thread: Some(thread) })
    }

    /// Fails if a commit has failed.
    pub fn stop(&mut self) -> Result<()> {
        self.shared.is_stopping.store(true, Ordering::Relaxed);
        self.thread.take().map_or(Ok(()), |thread| thread.join().expect("no panic"))
    }

    /// A restored database has every tick that was acknowledged before its moment, and none issued after it.
    pub fn check(&self, restored: &mut Client, moment: &Moment) -> Result<()> {
        let before = |times: &Mutex<Vec<SystemTime>>| {
            times.lock().expect("no panic").partition_point(|time| *time <= moment.time) as i64
        };
        let expected = before(&self.shared.acknowledged)..=before(&self.shared.issued);
        let query = "select count(*), coalesce(max(number), 0)::bigint from ticks";
        let row = restored.query_one(query, &[])?;
        let (count, last): (i64, i64) = (row.get(0), row.get(1));
        ensure!(
            count == last && expected.contains(&last),
            "the restore to {} has {count} ticks up to number {last}; expected {expected:?}",
            moment.text
        );
        Ok(())
    }
}

impl Drop for Ticker {
    fn drop(&mut self) {
        self.stop().ok(); // another error is being reported
    }
}
