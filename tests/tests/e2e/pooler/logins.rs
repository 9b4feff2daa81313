//! What the pooler does when it cannot follow the server. `access` compares the two while it can.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use postgres::NoTls;
use tests::cluster::endpoints::Endpoint;
use tests::cluster::systemd::eventually;

use super::fixture::Fixture;

/// The manual's promise: a login that begins so long after a change is judged by it.
pub const FOLLOWS_WITHIN: Duration = Duration::from_secs(2);

/// Whoever could use PgBouncer's way to the server would have the router's address.
pub fn the_private_port_takes_no_clients(pooler: &Fixture) -> Result<()> {
    let own = format!(
        "listen_addr = {}\nlisten_port = {}\n",
        pooler.pooled.0.ip(),
        pooler.pooled.0.port()
    );
    let parent = format!("\nPPid:\t{}\n", pooler.cluster.pid("router")?);
    let settings = fs::read_dir("/proc")?.flatten().find_map(|process| {
        let read = |name| fs::read_to_string(process.path().join(name)).ok();
        read("status").filter(|status| status.contains(&parent))?;
        let path =
            process.path().join(read("cmdline")?.split('\0').nth(1)?.strip_prefix("/proc/self/")?);
        fs::read_to_string(path).ok().filter(|text| text.contains(&own))
    });
    let settings = settings.context("the router has no such PgBouncer")?;
    let port = settings
        .lines()
        .find_map(|line| line.strip_prefix("* = host=127.0.0.1 port=")?.split(' ').next());
    let private = Endpoint((Ipv4Addr::LOCALHOST, port.context("not on loopback")?.parse()?).into());
    std::net::TcpStream::connect(private.0)?;
    ensure!(private.sql("select").is_err(), "a client got past PgBouncer");
    Ok(())
}

/// PgBouncer sends such messages to the connection on which it has asked for the client's verifier.
pub fn early_queries_cannot_read_verifiers(pooler: &Fixture) -> Result<()> {
    pooler.session("postgres", "postgres")?;
    let mut socket = std::net::TcpStream::connect(pooler.pooled.0)?;
    socket.set_read_timeout(Some(FOLLOWS_WITHIN))?;
    let startup: &[u8] = b"\0\0\0\x17\0\x03\0\0user\0postgres\0\0";
    socket.write_all(
        &[startup, b"B\0\0\0\x18\0\0\0\0\0\x01\0\0\0\x08postgres\0\0", b"S\0\0\0\x04"].concat(),
    )?;
    let mut reply = Vec::new();
    socket.read_to_end(&mut reply).ok(); // it may be closed, or stay open
    let reply = String::from_utf8_lossy(&reply);
    ensure!(!reply.contains("SCRAM-SHA-256$"), "{reply}");
    pooler.session("postgres", "postgres").map(drop)
}

/// Puts a line before the server's rules without a reload, and returns a function that restores and reloads them.
pub fn prepend_rule<'a>(
    pooler: &'a Fixture,
    line: &str,
) -> Result<impl FnOnce() -> Result<()> + use<'a>> {
    let path = pooler.pgdata.join("pg_hba.conf");
    let before = fs::read_to_string(&path)?;
    fs::write(&path, format!("{line}\n{before}"))?;
    Ok(move || {
        fs::write(&path, before)?;
        reload(pooler)
    })
}

pub fn reload(pooler: &Fixture) -> Result<()> {
    let before = pooler.direct.sql("select pg_conf_load_time(), pg_reload_conf()")?;
    pooler.wait_until(&format!("pg_conf_load_time() > '{before}'"))
}

pub fn unreadable_rules_stop_only_new_logins(pooler: &Fixture) -> Result<()> {
    let log_in = || pooler.session("postgres", "postgres");
    std::thread::sleep(FOLLOWS_WITHIN);
    let mut earlier = log_in()?;
    let restore = prepend_rule(pooler, "host all all all trsut")?;
    std::thread::sleep(FOLLOWS_WITHIN);
    log_in().context("the pooler follows a file that the server has not loaded")?;

    reload(pooler)?;
    pooler.wait_for_warning("logins_blocked", "line 1 of pg_hba.conf")?;
    ensure!(log_in().is_err(), "a login was judged by old rules");
    earlier.batch_execute("select")?;
    std::thread::scope(|scope| {
        let waiting = scope.spawn(log_in);
        std::thread::sleep(Duration::from_millis(500));
        ensure!(!waiting.is_finished(), "a login did not wait");
        restore()?;
        waiting.join().expect("no panic")
    })?;
    earlier.batch_execute("select")?;
    pooler.wait_for_no_warning()
}

/// With a mistake in the settings, the server takes new rules without showing that it has reloaded.
pub fn a_hidden_reload_blocks_logins(pooler: &Fixture) -> Result<()> {
    let path = pooler.pgdata.join("postgresql.conf");
    let settings = fs::read_to_string(&path)?;
    let mut admin = pooler.direct.connect()?;
    fs::write(&path, format!("{settings}\nwrok_mem = 1\n"))?;
    let restore = prepend_rule(pooler, "hostnossl template1 all all reject")?;
    admin.batch_execute("select pg_reload_conf()")?;
    pooler.wait_for_warning("logins_blocked", "pg_file_settings")?;
    fs::write(&path, settings)?;
    std::thread::sleep(FOLLOWS_WITHIN);
    ensure!(pooler.direct.config().dbname("template1").connect(NoTls).is_err());
    ensure!(pooler.session("postgres", "template1").is_err(), "the old rules are back");
    restore()
}

pub fn an_unsupported_rule_rejects_and_is_shown(pooler: &Fixture) -> Result<()> {
    pooler.direct.sql("create role nearby login")?;
    eventually(|| pooler.session("nearby", "postgres"))?;
    let restore = prepend_rule(pooler, "host all nearby samenet trust")?;
    reload(pooler)?;
    pooler.wait_for_warning("unsupported", "samenet")?;
    ensure!(pooler.session("nearby", "postgres").is_err());
    pooler.session("postgres", "postgres")?;
    restore()?;
    pooler.wait_for_no_warning()
}

pub fn a_session_keeps_no_right_that_its_role_has_lost(pooler: &Fixture) -> Result<()> {
    let is_gone =
        |role| format!("not exists (select from pg_stat_activity where usename = '{role}')");
    pooler.direct.sql("create role chief login superuser")?;
    for change in ["nosuperuser", "nologin"] {
        let mut session = eventually(|| pooler.session("chief", "postgres"))?;
        session.batch_execute("begin")?;
        pooler.direct.sql(&format!("alter role chief {change}"))?;
        pooler.wait_until(&is_gone("chief"))?;
        ensure!(session.batch_execute("commit").is_err(), "{change}");
    }

    pooler.direct.sql("create role clerk login")?;
    let mut earlier = eventually(|| pooler.session("clerk", "postgres"))?;
    pooler.direct.sql("alter role clerk rename to former; create role clerk login superuser")?;
    pooler.wait_until(&is_gone("former"))?;
    ensure!(earlier.batch_execute("select").is_err(), "a client has become another role");
    drop(earlier);
    eventually(|| Ok(pooler.session("clerk", "postgres")?.batch_execute("table pg_authid")?))
}

pub fn the_first_client_after_an_unlock_is_served(pooler: &Fixture) -> Result<()> {
    pooler.direct.sql("create role seasonal login; create role slow login connection limit 1")?;
    let mut earlier = eventually(|| pooler.session("seasonal", "postgres"))?;
    // Another role's login waits all the while. With 1.18, the locked role's client would then wait as long.
    let [mut holder, mut queued] =
        [pooler.session("slow", "postgres")?, pooler.session("slow", "postgres")?];
    if pooler.release == tests::PgBouncer::V1_24 {
        holder.batch_execute("begin")?;
    }
    let queued = std::thread::spawn(move || queued.batch_execute("select"));
    pooler.direct.sql("alter role seasonal nologin")?;
    pooler.wait_until("not exists (select from pg_stat_activity where usename = 'seasonal')")?;
    ensure!(earlier.batch_execute("select").is_err());
    pooler.direct.sql("alter role seasonal login")?;
    std::thread::sleep(FOLLOWS_WITHIN);
    pooler.session("seasonal", "postgres")?;
    holder.batch_execute("commit")?;
    Ok(queued.join().expect("no panic")?)
}

pub fn a_login_trigger_is_not_bypassed(pooler: &Fixture) -> Result<()> {
    if pooler.direct.sql("show server_version_num")?.parse::<u32>()? < 170_000 {
        return Ok(());
    }
    pooler.direct.sql("create database guarded")?;
    pooler.session("postgres", "guarded")?;
    pooler.direct.config().dbname("guarded").connect(NoTls)?.batch_execute(
        "create function guard() returns event_trigger language plpgsql as 'begin end';
         create event trigger guard on login execute function guard()",
    )?;
    pooler.wait_for_warning("unsupported", "has a login trigger")?;
    ensure!(pooler.session("postgres", "guarded").is_err());
    pooler.direct.sql("alter database guarded set sixfold.allow_pooled_logins = on")?;
    pooler.wait_for_no_warning()?;
    pooler.session("postgres", "guarded").map(drop)
}
