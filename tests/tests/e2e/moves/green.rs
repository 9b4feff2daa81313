//! What logical replication alone would lose or let through in a blue/green deployment.

use anyhow::ensure;
use serde_json::json;
use tests::cluster::systemd::eventually;

use super::*;

fn wait_for(endpoint: Endpoint, query: &str, expected: &str) -> Result<()> {
    eventually(|| {
        let found = endpoint.sql(query)?;
        ensure!(found == expected, "{query} gives {found}");
        Ok(())
    })
}

#[test]
fn green_takes_only_changes_that_are_asked_for_and_those_to_rows_are_undone() -> Result<()> {
    let cluster = blue(15, &[])?;
    let main = cluster.endpoint("main", "writer")?;
    main.sql(
        "create role app; create table account(id int primary key, balance int);
         insert into account values (1, 100), (2, 100); grant all on account to app",
    )?;
    cluster.run("blue-green create main")?;
    let green = cluster.endpoint("main-green", "writer")?;
    for statements in [
        "begin read write; delete from account; commit",
        "begin read write; set role app; set sixfold.green = off; delete from account; commit",
    ] {
        assert!(green.sql(statements).is_err(), "{statements}");
    }
    // A switchover turns the setting off before it moves the name, and may die in between.
    let set_green = |value: &str| {
        green.sql(&format!("alter system set sixfold.green = {value}"))?;
        green.sql("select pg_reload_conf()")?;
        wait_for(green, "show sixfold.green", value)
    };
    set_green("off")?;
    let refusal = green.sql("begin read write; delete from account; commit").unwrap_err();
    assert!(format!("{refusal:#}").contains("has not confirmed"), "{refusal:#}");
    set_green("on")?;
    assert_eq!(green.sql("select count(*) from account")?, "2");

    green.sql(
        "begin read write; set sixfold.allow_changes = on;
         create index by_balance on account(balance); delete from account where id = 1; commit",
    )?;
    main.sql("update account set balance = 500 where id = 1")?;
    let switched = cluster.json("blue-green switchover main")?;
    assert_eq!(
        switched["comparison"]["repaired"],
        json!(["table public.account in database postgres"])
    );
    assert_eq!(
        main.sql("select sum(balance) || ' ' || 'by_balance'::regclass from account")?,
        "600 by_balance"
    );
    Ok(())
}

#[test]
fn every_right_that_is_taken_away_on_blue_is_named() -> Result<()> {
    let cluster = blue(18, &[])?;
    let main = cluster.endpoint("main", "writer")?;
    main.sql(
        "create role payroll; create role clerk; create role manager; create role auditor; create table t(id int primary key);
         grant payroll to clerk; grant payroll to manager with admin option; grant set on parameter session_replication_role to manager;
         select lo_from_bytea(7001, 'contract'); grant select on large object 7001 to manager;
         create text search configuration words (copy = english)",
    )?;
    cluster.run("blue-green create main")?;
    main.sql(
        "grant payroll to clerk with inherit false, set false; revoke admin option for payroll from manager;
         revoke set on parameter session_replication_role from manager; revoke select on large object 7001 from manager;
         alter role auditor set default_transaction_read_only = on; alter role all set statement_timeout = '5min';
         alter text search configuration words alter mapping for asciiword with simple",
    )?;
    let shown = cluster.json("blue-green show main")?["replication"]["changes"].to_string();
    for name in [
        "clerk",
        "manager",
        "session_replication_role",
        "7001",
        "auditor",
        "settings of all roles",
        "words",
    ] {
        assert!(shown.contains(name), "{name} is not in {shown}");
    }
    cluster.refused("blue-green switchover main", "clerk")
}

/// It needs PostgreSQL 17, which has login triggers.
mod full {
    use super::*;

    #[test]
    fn awkward_tables_and_transaction_ids_come_from_17_to_18() -> Result<()> {
        if !tests::installed::postgresql(17) {
            return Ok(());
        }
        let cluster = blue(17, &[])?;
        let main = cluster.endpoint("main", "writer")?;
        main.sql(
        "create table member(team int not null, email text not null, credit int,
            folded text generated always as (lower(email)) stored, unique (team, folded));
         insert into member select i % 5, 'User' || i, 100 from generate_series(1, 100) i;
         create extension tcn; create table queue(id serial primary key, job text);
         alter extension tcn add table queue; alter extension tcn add sequence queue_id_seq; insert into queue(job) values ('one');
         create table batch(id int primary key); create table line(id int primary key, batch int references batch) partition by range (id);
         create table line_1 partition of line default; insert into batch values (1); insert into line values (1, 1);
         create table work(n int primary key);
         create table logins(who text);
         create function note() returns event_trigger language plpgsql security definer as
            $$ begin if session_user = 'app' and not current_setting('transaction_read_only')::bool then
                insert into public.logins values (session_user); end if; end $$;
         create event trigger audit on login execute function note();
         create role app login; grant create on schema public to app; set role app;
         create table note(id int primary key, tenant text); insert into note values (1, 'public'), (2, 'a'), (3, 'b');
         alter table note enable row level security, force row level security;
         create policy own on note using (tenant in ('public', current_setting('app.tenant', true)));
         create materialized view feed as table note",
    )?;
        let created = cluster.json("blue-green create main --engine-version 18")?;
        assert_eq!(
            (&created["comparison"]["tables"], &created["comparison"]["rows"]),
            (&json!(7), &json!(106))
        );
        let green = cluster.endpoint("main-green", "writer")?;
        let visible = "set role app; set app.tenant = 'a'; select string_agg(tenant, ' ' order by id) from note";
        assert_eq!(green.sql(visible)?, "public a");
        assert_eq!(green.sql("select evtenabled from pg_event_trigger")?, "O");

        main.sql(
            "update member set credit = 0 where team = 1; delete from member where team = 2;
         delete from queue; insert into queue(job) values ('two'), ('three');
         insert into note values (4, 'b'); set role app; refresh materialized view feed",
        )?;
        main.sql(
        "do $$ begin for i in 1..5000 loop
            begin insert into work values (i); exception when unique_violation then end; end loop; end $$",
    )?;
        main.sql("truncate batch cascade; insert into batch values (2)")?;
        wait_for(green, "table batch", "2")?;
        let last_id: u64 = main.sql("select pg_current_xact_id()")?.parse()?;

        cluster.run("blue-green switchover main")?;
        let all = "select concat_ws(' ', (select sum(credit) from member), (select string_agg(job, ',' order by id) from queue),
        nextval('queue_id_seq'), (select string_agg(tenant, ',') from feed), (select count(*) from note))";
        assert_eq!(main.sql(all)?, "6000 two,three 4 public 4");
        assert!(main.sql("select pg_current_xact_id()")?.parse::<u64>()? > last_id);
        assert!(main.sql("insert into line values (2, 9)").is_err(), "the foreign key is back");
        Ok(())
    }
}
