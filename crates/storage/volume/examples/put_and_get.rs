//! Keeps a counter in a volume, with no database server: each run reads it, adds one and commits.
//!
//! ```text
//! make run        # in another terminal; `sixfold status` shows the control plane's address
//! cargo run -p sixfold-volume --example put_and_get -- 127.0.0.1:PORT
//! ```

use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use types::{GroupId, PageKey};
use volume::Session;
use wire::Change;

const TIMEOUT: Duration = Duration::from_secs(30);
const GROUP: GroupId = GroupId(0);
const COUNTER: PageKey = PageKey(*b"counter_____________");

fn main() -> anyhow::Result<()> {
    let address = std::env::args().nth(1).context("usage: put_and_get CONTROL_ADDRESS")?;
    let control = registry::Client::new(&address);
    let info = volume::find_volume(&control, "example", None, &|| true)?;
    let mut session = Session::open(&control, &info, "example", TIMEOUT)?;

    let next = read_counter(&session)? + 1;
    let page = Bytes::from(next.to_string());
    let record = Bytes::from(format!("set counter to {next}"));
    let span = session.append(GROUP, vec![Change::Put(COUNTER, page)], record)?;
    let durable = session.commit(TIMEOUT)?;
    println!("durable up to {durable}");

    println!("page: {}", read_counter(&session)?);
    for record in session.read_log(span.start)? {
        println!("log: {}", String::from_utf8_lossy(&record.bytes));
    }
    Ok(())
}

fn read_counter(session: &Session) -> anyhow::Result<u64> {
    match session.read_pages(GROUP, &[COUNTER])?.pop().flatten() {
        Some(page) => Ok(std::str::from_utf8(&page)?.parse()?),
        None => Ok(0),
    }
}
