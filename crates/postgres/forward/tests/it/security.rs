//! A client has its own rights on the writer, and only if the writer's rules admit it.

use anyhow::{Result, ensure};

use crate::Case;
use crate::fixture::{Fixture, connect, program, run, script};

pub const CASES: &[Case] = &[
    ("passwords and channel binding", passwords_and_channel_binding),
    ("the writer's rules apply", the_writers_rules_apply),
    ("row security and roles", row_security_and_roles),
    ("a role that is locked or replaced", a_role_that_is_locked_or_replaced),
];

const INSERT: &str = "insert into t values (1) returning current_user";

fn create_roles(fixture: &Fixture, roles: &[&str]) -> Result<()> {
    for role in roles {
        let sql = format!("create role {role} login password 'secret'; grant all on t to {role}");
        fixture.primary()?.batch_execute(&sql)?;
    }
    fixture.catch_up()
}

/// Output or error.
fn psql(fixture: &Fixture, options: &str, sql: &str) -> String {
    let to =
        format!("host=127.0.0.1 port={} dbname=postgres password=secret {options}", fixture.port);
    run(program("psql").args(["-XAtqwc", sql, &to])).unwrap_or_else(|error| error.to_string())
}

fn passwords_and_channel_binding(fixture: &Fixture) -> Result<()> {
    create_roles(fixture, &["alice"])?;
    let sql = format!("{INSERT}, (select ssl from pg_stat_ssl where pid = pg_backend_pid())");
    for (options, wanted) in [
        ("sslmode=disable", "alice|f"),
        ("sslmode=require channel_binding=disable", "alice|t"),
        ("sslmode=require channel_binding=require", "alice|t"),
        ("password=wrong", "password authentication failed"),
    ] {
        let got = psql(fixture, &format!("user=alice {options}"), &sql);
        ensure!(got.contains(wanted), "{options}: {got}");
    }
    // Such a session logs in at the writer only with its first write.
    let late = "user=alice password=secret options='-c sixfold.consistency=eventual'";
    let mut old = connect(fixture.port, late)?;
    fixture.primary()?.batch_execute("alter role alice password 'changed'")?;
    script(&mut old, &[(INSERT, "!28P01"), ("select current_user", "alice")])?;
    fixture.catch_up()?;
    let mut new = connect(fixture.port, "user=alice password=changed")?;
    script(&mut new, &[(INSERT, "alice"), ("create role mallory", "!42501")])
}

fn the_writers_rules_apply(fixture: &Fixture) -> Result<()> {
    create_roles(fixture, &["reader", "encrypted", "trusted", "unproven"])?;
    for (options, wanted) in [
        ("user=reader", "cannot forward to the writer: pg_hba.conf rejects"),
        ("user=encrypted sslmode=disable", "cannot forward to the writer: pg_hba.conf rejects"),
        ("user=trusted", "asks for credentials"),
        ("user=unproven channel_binding=require", "has not proved"),
    ] {
        let got = psql(fixture, options, INSERT);
        ensure!(got.contains(wanted), "{options}: {got}");
        ensure!(psql(fixture, options, "select 1") == "1", "{options} cannot read");
    }
    ensure!(psql(fixture, "user=encrypted sslmode=require", INSERT) == "encrypted");
    // The writer trusts the proxy's address, but this client has another.
    fixture.world().client = Some("127.0.0.9:9".parse()?);
    script(&mut fixture.client()?, &[(INSERT, "!28000")])
}

/// The standby still admits these roles, because it has not replayed the changes.
fn a_role_that_is_locked_or_replaced(fixture: &Fixture) -> Result<()> {
    create_roles(fixture, &["locked", "expired", "renamed", "reused"])?;
    let verifier =
        fixture.on_standby("select rolpassword from pg_authid where rolname = 'reused'")?;
    fixture.pause_replay()?;
    fixture.primary()?.batch_execute(&format!(
        "alter role locked nologin; alter role expired valid until '2000-01-01';
         alter role renamed rename to moved; alter role reused rename to displaced;
         create role reused superuser login password '{verifier}'"
    ))?;
    for (role, wanted) in
        [("locked", "!28000"), ("expired", "!28P01"), ("renamed", "!28P01"), ("reused", "!08004")]
    {
        let mut client = connect(fixture.port, &format!("user={role} password=secret"))?;
        script(&mut client, &[(INSERT, wanted)])?;
    }
    Ok(())
}

fn row_security_and_roles(fixture: &Fixture) -> Result<()> {
    const SEEN: &str = "select string_agg(owner, ' ') || ' ' || pg_is_in_recovery() from notes";
    script(
        &mut fixture.client()?,
        &[
            (
                "create role ann; create role bob; create table notes (owner text default current_user);
                 alter table notes enable row level security; grant all on notes to public;
                 create policy own on notes using (owner = current_user)",
                "",
            ),
            ("set log_min_duration_statement = 9000; set role ann", ""),
            ("insert into notes default values returning owner", "ann"),
            ("insert into notes values ('bob')", "!42501"),
            ("begin; set role bob; insert into notes default values; commit", ""),
            (SEEN, "bob true"),
            ("set session authorization ann", ""),
            ("delete from notes returning owner || session_user", "annann"),
            ("reset session authorization", ""),
            ("insert into notes default values returning owner", "postgres"),
        ],
    )
}
