//! The pooler stays within its share of the server's and each role's connections.

use std::process::Child;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use anyhow::{Result, ensure};
use postgres::NoTls;
use tests::cluster::systemd::eventually;

use super::fixture::{CONNECTIONS, Fixture};

const TENANTS: usize = 3 * CONNECTIONS;

pub fn more_roles_than_connections_are_all_served(pooler: &Fixture) -> Result<()> {
    let roles: Vec<_> = (0..TENANTS).map(|number| format!("tenant{number}")).collect();
    let statements: Vec<_> = roles.iter().map(|role| format!("create role {role} login")).collect();
    pooler.direct.sql(&statements.join(";"))?;
    eventually(|| pooler.session("tenant0", "postgres"))?;
    // The view is not read at one instant, so only the backends that were there before it was count.
    let check = format!(
        "do $$ begin assert (select count(*) from pg_stat_activity where usename like 'tenant%' and backend_start < now()) <= {CONNECTIONS}; end $$;
         select pg_sleep(0.02)"
    );
    pooler.direct.sql(&format!("grant pg_read_all_stats to {}", roles.join(",")))?;
    for role in &roles {
        pooler.session(role, "postgres")?.batch_execute(&check)?;
    }
    // All stay busy until each has had its turn. The readers share the writer's limit, as there is no replica.
    let endpoints = [pooler.pooled, pooler.cluster.endpoint("main", "pooled-reader")?];
    let served = AtomicUsize::new(0);
    let client = |number: usize| {
        let first =
            endpoints[number % 2].config().user(&roles[number]).dbname("postgres").connect(NoTls);
        let first = first.and_then(|mut session| session.batch_execute(&check).map(|()| session));
        served.fetch_add(1, SeqCst);
        let mut session = first?;
        while served.load(SeqCst) < TENANTS {
            session.batch_execute(&check)?;
        }
        anyhow::Ok(())
    };
    std::thread::scope(|scope| {
        let clients: Vec<_> =
            (0..TENANTS).map(|number| scope.spawn(move || client(number))).collect();
        clients.into_iter().try_for_each(|client| client.join().expect("no panic"))
    })
}

pub fn clients_queue_for_their_roles_limit_and_can_cancel(pooler: &Fixture) -> Result<()> {
    pooler.direct.sql("create role web login connection limit 2")?;
    let mut holder = eventually(|| pooler.session("web", "postgres"))?;
    holder.batch_execute("begin")?;
    let sleeper = sleep(pooler, "web")?;
    std::thread::scope(|scope| {
        let queued = scope.spawn(|| pooler.session("web", "postgres"));
        wait_for_waiting_clients(pooler, 1)?;
        pooler.session("postgres", "postgres")?;
        cancel(sleeper)?;
        queued.join().expect("no panic")
    })?;
    holder.batch_execute("commit")?;
    let log = std::fs::read_to_string(pooler.pgdata.with_file_name("postgres.log"))?;
    ensure!(!log.contains("too many connections"), "the server has refused logins");
    Ok(())
}

pub fn a_pool_above_its_part_can_cancel(pooler: &Fixture) -> Result<()> {
    let sessions = |role| -> Result<Vec<_>> {
        (0..CONNECTIONS).map(|_| pooler.session(role, "postgres")).collect()
    };
    let (mut holders, others) = (sessions("tenant0")?, sessions("tenant1")?);
    holders.iter_mut().skip(1).try_for_each(|session| session.batch_execute("begin"))?;
    let sleeper = sleep(pooler, "tenant0")?;
    let queued: Vec<_> = others
        .into_iter()
        .map(|mut session| std::thread::spawn(move || session.batch_execute("select")))
        .collect();
    wait_for_waiting_clients(pooler, CONNECTIONS)?;
    cancel(sleeper)?;
    queued.into_iter().try_for_each(|client| Ok(client.join().expect("no panic")?))
}

fn wait_for_waiting_clients(pooler: &Fixture, count: usize) -> Result<()> {
    eventually(|| {
        let pool = &pooler.cluster.shown_endpoint("main", "pooled-writer")?["pool"];
        ensure!(pool["waiting"] == count, "{pool}");
        Ok(())
    })
}

/// A psql in a long query. Unlike the Rust driver, it waits for its cancel request to be passed on, as PgBouncer needs.
fn sleep(pooler: &Fixture, role: &str) -> Result<Child> {
    let arguments =
        ["-U", role, "-d", "postgres", "-v", "VERBOSITY=sqlstate", "-Xwc", "select pg_sleep(60)"];
    let psql = pooler.pooled.program("psql").args(arguments).spawn()?;
    pooler.wait_until("exists (select from pg_stat_activity where wait_event = 'PgSleep')")?;
    Ok(psql)
}

fn cancel(psql: Child) -> Result<()> {
    tests::cluster::signal(psql.id(), libc::SIGINT);
    let said = String::from_utf8(psql.wait_with_output()?.stderr)?;
    ensure!(said.contains("57014"), "the query was not cancelled: {said}");
    Ok(())
}
