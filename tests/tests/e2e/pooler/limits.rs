//! The pooler stays within its share of the server's and each role's connections.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Child;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use anyhow::{Result, ensure};
use pgwire::frames::{HEAD_BYTES, field, message};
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

/// The cancel request displaces a login. If that counted as failed, the pool would turn clients away when it next had no connection.
pub fn a_cancel_at_the_limit_harms_no_later_statement(pooler: &Fixture) -> Result<()> {
    pooler.direct.sql("create role single login connection limit 1")?;
    let mut queued = eventually(|| pooler.session("single", "postgres"))?;
    let sleeper = sleep(pooler, "single")?;
    std::thread::scope(|scope| {
        let statement = scope.spawn(|| queued.batch_execute("select"));
        wait_for_waiting_clients(pooler, 1)?;
        cancel(sleeper)?;
        anyhow::Ok(statement.join().expect("no panic")?)
    })?;
    pooler.direct.sql(
        "select pg_terminate_backend(pid, 60000) from pg_stat_activity where usename = 'single'",
    )?;
    pooler.session("postgres", "postgres")?;
    Ok(queued.batch_execute("select")?)
}

pub fn many_cancels_disconnect_nobody(pooler: &Fixture) -> Result<()> {
    const ROLES: usize = 3;
    pooler.cluster.run("cluster modify main --pooler-connections 2")?;
    pooler.direct.sql("create role r0 login; create role r1 login; create role r2 login")?;
    eventually(|| pooler.session("r0", "postgres"))?;
    let client = |number: usize| {
        let mut socket = TcpStream::connect(pooler.pooled.0)?;
        let user = format!("r{}", number % ROLES);
        socket.write_all(&pgwire::startup::start(&[("user", &user), ("database", "postgres")]))?;
        let key = read_until(&mut socket, b'K')?;
        let request =
            [&16_u32.to_be_bytes(), &80_877_102_u32.to_be_bytes(), &key[HEAD_BYTES..]].concat();
        for _ in 0..25 {
            read_until(&mut socket, b'Z')?;
            socket.write_all(&message(b'Q', &[b"select pg_sleep(600)\0"]))?;
            // A request has no effect while the statement is still queued.
            socket.set_read_timeout(Some(Duration::from_millis(300)))?;
            while socket.peek(&mut [0]).is_err() {
                let mut cancel = TcpStream::connect(pooler.pooled.0)?;
                cancel.write_all(&request)?;
                cancel.read_to_end(&mut Vec::new())?;
            }
            socket.set_read_timeout(None)?;
            let error = read_until(&mut socket, b'E')?;
            ensure!(field(&error, b'C') == b"57014", "{}", error.escape_ascii());
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let clients =
            Vec::from_iter((0..2 * ROLES).map(|number| scope.spawn(move || client(number))));
        clients.into_iter().try_for_each(|client| client.join().expect("no panic"))
    })
}

fn read_until(socket: &mut TcpStream, wanted: u8) -> Result<Vec<u8>> {
    loop {
        let mut head = [0; HEAD_BYTES];
        socket.read_exact(&mut head)?;
        let [kind, length @ ..] = head;
        let mut reply = head.to_vec();
        reply.resize(1 + u32::from_be_bytes(length) as usize, 0);
        socket.read_exact(&mut reply[HEAD_BYTES..])?;
        if kind == wanted {
            return Ok(reply);
        }
    }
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
