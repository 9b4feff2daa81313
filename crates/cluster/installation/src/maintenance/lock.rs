//! One maintenance command at a time: two that each restart a zone would take the write quorum away.
//!
//! The lock is a document that its holder rewrites every second. One that stays the same for [`ABANDONED_AFTER`] was left
//! by a command that was killed. No clocks are compared.

use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use admin::Terminal;
use anyhow::{Context as _, bail};
use env::lock;
use registry::{Client, DocumentWrite, ProblemCode};
use serde_json::{Value, json};
use system::say;

const KEY: &str = "maintenance-lock";
const RENEW_EVERY: Duration = Duration::from_secs(1);
const ABANDONED_AFTER: Duration = Duration::from_secs(6);
const CONTROL_ANSWERS_WITHIN: Duration = Duration::from_secs(60);

/// The lock that this process holds, so that one command's steps can each take it.
static HELD: Mutex<Weak<Lock>> = Mutex::new(Weak::new());

/// Released when the last reference is dropped.
#[derive(Debug)]
pub(crate) struct Lock(Arc<Document>);

/// What the lock shares with the thread that renews it.
#[derive(Debug)]
struct Document {
    control: Client,
    /// The command and its host, for the error of another one.
    holder: Value,
    /// The stored version; none once the lock is released.
    version: Mutex<Option<u64>>,
}

fn write(control: &Client, expected: u64, value: Option<Value>) -> Result<u64, registry::Error> {
    control.write_documents(vec![DocumentWrite {
        key: KEY.into(),
        expected: Some(expected),
        value,
    }])
}

/// The version to replace: 0, or that of an abandoned lock.
fn free_version(control: &Client) -> anyhow::Result<u64> {
    let Some(first) = control.document(KEY)? else { return Ok(0) };
    let holder = first.value["command"].as_str().unwrap_or("another command");
    say(&format!("checking whether {holder} is still running"));
    let begun = Instant::now();
    while begun.elapsed() < ABANDONED_AFTER {
        std::thread::sleep(RENEW_EVERY / 4);
        match control.document(KEY)? {
            None => return Ok(0),
            Some(now) if now.version == first.version => {}
            Some(_) => bail!("{holder} is running; wait until it has finished"),
        }
    }
    Ok(first.version)
}

impl Lock {
    /// Takes the lock, unless this process has it.
    pub fn take(control: &Client) -> anyhow::Result<Arc<Lock>> {
        let mut held = lock(&HELD);
        if let Some(own) = held.upgrade() {
            return Ok(own);
        }
        let words: Vec<_> = std::env::args_os().skip(1).take(2).collect();
        let words = words.iter().map(|word| word.to_string_lossy());
        let words: Vec<_> = words.take_while(|word| !word.starts_with('-')).collect();
        let machine = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let holder = json!({
            "command": format!("`sixfold {}` on {machine}", words.join(" ")),
            "pid": std::process::id(),
        });
        let version = write(control, free_version(control)?, Some(holder.clone()))
            .context("cannot take the maintenance lock")?;
        let version = Mutex::new(Some(version));
        let document = Arc::new(Document { control: control.clone(), holder, version });
        let own = Arc::new(Lock(Arc::clone(&document)));
        *held = Arc::downgrade(&own);
        let renew = move || {
            while lock(&document.version).is_some() {
                // A failure shows in the next confirmation.
                document.renew().ok();
                std::thread::sleep(RENEW_EVERY);
            }
        };
        let thread = std::thread::Builder::new().name("lock".into());
        thread.spawn(renew).context("cannot start a thread")?;
        Ok(own)
    }

    /// Confirms that no other command has taken the lock. Call it before each step that takes something down.
    pub fn confirm(&self) -> anyhow::Result<()> {
        admin::wait_for(CONTROL_ANSWERS_WITHIN, &Terminal, || match self.0.renew() {
            Ok(()) => Ok(None),
            Err(error) if error.is_temporary() => Ok(Some(error.to_string())),
            Err(error) => Err(error).context("another maintenance command has taken over"),
        })
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if let Some(version) = lock(&self.0.version).take() {
            // If this fails, the next command finds the lock abandoned.
            write(&self.0.control, version, None).ok();
        }
    }
}

impl Document {
    fn renew(&self) -> Result<(), registry::Error> {
        let mut guard = lock(&self.version);
        let Some(version) = guard.as_mut() else { return Ok(()) };
        let mut renewed = write(&self.control, *version, Some(self.holder.clone()));
        // An earlier renewal may have been stored without an answer.
        if renewed.as_ref().is_err_and(|error| error.code() == Some(ProblemCode::Changed))
            && let Some(stored) = self.control.document(KEY)?
            && stored.value == self.holder
        {
            renewed = write(&self.control, stored.version, Some(self.holder.clone()));
        }
        *version = renewed?;
        Ok(())
    }
}
