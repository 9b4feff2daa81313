//! Pooled endpoints (`router` T400 to T403).

mod fixture;
mod forwarding;
mod limits;
mod logins;
#[cfg(feature = "suites")]
mod regions;
mod settings;

use anyhow::{Result, ensure};
use tests::cluster::PATIENCE;
use tests::cluster::endpoints::Endpoint;
use tests::cluster::pgbouncer::PgBouncer;
use tests::cluster::systemd::eventually;
use tests::workloads::ledger::Ledger;
use tests::{Cluster, Options};

const SESSIONS: &str = "select count(*) from pg_stat_activity where backend_type = 'client backend' and client_addr is not null";

fn writer(cluster: &Cluster) -> Result<String> {
    let shown = cluster.json("cluster show main")?;
    let found =
        shown["instances"].as_array().into_iter().flatten().find(|it| it["role"] == "writer");
    Ok(found.and_then(|it| it["name"].as_str()).unwrap_or_default().to_owned())
}

fn wait_for_replica(cluster: &Cluster) -> Result<()> {
    eventually(|| {
        let shown = cluster.json("cluster show main")?;
        ensure!(
            shown["instances"]
                .as_array()
                .into_iter()
                .flatten()
                .all(|it| it["state"] == "available"),
            "{shown}"
        );
        Ok(())
    })
}

#[test]
fn pooled_clients_see_no_error_in_a_switchover_or_a_reboot_and_few_in_a_crash() -> Result<()> {
    const CONNECTIONS: u64 = 3;
    let cluster = Cluster::up(Options::with(&["--replicas", "1"]))?;
    cluster.refused("cluster modify main --pooler-connections 3", "needs --pooler on")?;
    cluster.run(&format!("cluster modify main --pooler on --pooler-connections {CONNECTIONS}"))?;
    cluster.refused("cluster remove-endpoint main pooled-writer", "belongs to the pooler")?;
    let (pooled, readers) =
        (cluster.endpoint("main", "pooled-writer")?, cluster.endpoint("main", "pooled-reader")?);
    assert_eq!(readers.sql("select pg_is_in_recovery()")?, "t");
    Ledger::create(&mut cluster.connect()?)?;
    let ledger = Ledger::connecting(&pooled.config(), 0, 12).paced();
    for step in ["failover main", "cluster reboot main", "failover main"] {
        ledger.wait_for_progress(50, PATIENCE)?;
        let instance =
            if step.contains("reboot") { format!(" {}", writer(&cluster)?) } else { String::new() };
        cluster.run(&format!("{step}{instance}"))?;
        wait_for_replica(&cluster)?;
        assert_eq!(ledger.errors(), 0, "{step}");
    }
    ledger.wait_for_progress(50, PATIENCE)?;
    assert!(pooled.sql(SESSIONS)?.parse::<u64>()? <= CONNECTIONS);
    eventually(|| {
        ensure!(
            readers.sql("select pg_is_in_recovery()")? == "t",
            "the readers have stayed on the writer"
        );
        Ok(())
    })?;

    waiting_clients_are_shown(&cluster, pooled, CONNECTIONS)?;
    cluster.kill(&writer(&cluster)?, "KILL")?;
    ledger.wait_for_progress(200, PATIENCE)?;
    let promises = ledger.stop();
    assert!(promises.errors <= CONNECTIONS, "{} errors", promises.errors);
    promises.verify(&mut cluster.connect_when_ready()?)?;

    cluster.run("cluster modify main --pooler off")?;
    eventually(|| {
        ensure!(pooled.connect().is_err(), "it still listens");
        Ok(())
    })?;
    roles_log_in_with_their_passwords(&cluster)
}

fn waiting_clients_are_shown(cluster: &Cluster, pooled: Endpoint, connections: u64) -> Result<()> {
    let mut holders = Vec::new();
    for _ in 0..connections {
        holders.push(pooled.connect()?);
        holders.last_mut().into_iter().try_for_each(|session| session.batch_execute("begin"))?;
    }
    eventually(|| {
        let pool = &cluster.shown_endpoint("main", "pooled-writer")?["pool"];
        ensure!(pool["waiting"] == 12 && pool["servers"] == connections, "{pool}");
        Ok(())
    })?;
    Ok(holders.iter_mut().try_for_each(|session| session.batch_execute("commit"))?)
}

fn roles_log_in_with_their_passwords(cluster: &Cluster) -> Result<()> {
    let file = cluster.data_dir().join("password");
    std::fs::write(&file, "first")?;
    cluster.run(&format!(
        "cluster create shop --pooler on --set max_connections=43 --password-file {}",
        file.display()
    ))?;
    assert_eq!(cluster.shown_endpoint("shop", "pooled-writer")?["pool"]["servers_max"], 36);
    let pooled = cluster.endpoint("shop", "pooled-writer")?;
    let ask = |user: &str, password: &str, statement: &str| {
        let mut psql = pooled.program("psql");
        psql.args(["-XAtwq", "-d", "postgres", "-U", user, "-c", statement])
            .env("PGSSLMODE", "require");
        let output = psql.env("PGPASSWORD", password).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    };
    cluster.run("cluster stop shop")?;
    cluster.run("cluster start shop --no-wait")?;
    while let Err(error) = ask("postgres", "first", "select") {
        ensure!(error.to_string().contains("Connection refused"), error);
    }
    let name = "a \"quoted\" é";
    ask("postgres", "first", r#"create role "a ""quoted"" é" login password 'second'"#)?;
    assert_eq!(eventually(|| ask(name, "second", "select current_user"))?, name);
    assert!(ask(name, "first", "select").is_err() && ask("nobody", "first", "select").is_err());
    ask("postgres", "first", r#"alter role "a ""quoted"" é" set work_mem = '77MB'"#)?;
    eventually(|| {
        ensure!(ask(name, "second", "show work_mem")? == "77MB");
        Ok(())
    })?;
    ask("postgres", "first", "create database other")?;
    let open = |database| {
        pooled.config().user(name).password("second").dbname(database).connect(postgres::NoTls)
    };
    open("other")?.batch_execute("select")?;
    ask("postgres", "first", "revoke connect on database other from public")?;
    eventually(|| {
        ensure!(
            open("other").and_then(|mut session| session.batch_execute("select")).is_err(),
            "it still connects"
        );
        Ok(())
    })?;

    // A client from before the change must not be left to wait for the full timeout.
    let mut earlier = open("postgres")?;
    ask(name, "second", "alter role current_user password 'third'")?;
    eventually(|| {
        ensure!(open("postgres").is_err(), "the old password still works");
        Ok(())
    })?;
    let begun = std::time::Instant::now();
    earlier.batch_execute("select").ok(); // it may still have a server connection
    assert!(begun.elapsed().as_secs() < registry::pooling::WAIT_SECONDS_DEFAULT.into());
    eventually(|| ask(name, "third", "select"))?;
    assert!(ask(name, "second", "select").is_err());
    ask("postgres", "first", r#"alter role "a ""quoted"" é" nologin"#)?;
    eventually(|| {
        ensure!(ask(name, "third", "select").is_err(), "it still logs in");
        Ok(())
    })
}

fn fails_closed_and_keeps_its_limits(release: PgBouncer) -> Result<()> {
    let Some(pooler) = fixture::Fixture::start(release)? else { return Ok(()) };
    logins::the_private_port_takes_no_clients(&pooler)?;
    logins::early_queries_cannot_read_verifiers(&pooler)?;
    logins::unreadable_rules_stop_only_new_logins(&pooler)?;
    logins::an_unsupported_rule_rejects_and_is_shown(&pooler)?;
    logins::a_session_keeps_no_right_that_its_role_has_lost(&pooler)?;
    logins::the_first_client_after_an_unlock_is_served(&pooler)?;
    logins::a_login_trigger_is_not_bypassed(&pooler)?;
    limits::more_roles_than_connections_are_all_served(&pooler)?;
    limits::clients_queue_for_their_roles_limit_and_can_cancel(&pooler)?;
    limits::a_pool_above_its_part_can_cancel(&pooler)?;
    limits::a_cancel_at_the_limit_harms_no_later_statement(&pooler)?;
    settings::a_read_only_pool_leaves_a_promoted_replica(&pooler)?;
    settings::a_key_with_a_passphrase_is_served(&pooler)
}

#[cfg(feature = "suites")]
#[test]
fn pgbouncer_1_18_fails_closed_and_keeps_its_limits() -> Result<()> {
    fails_closed_and_keeps_its_limits(PgBouncer::V1_18)
}

#[cfg(feature = "suites")]
#[test]
fn pgbouncer_1_24_fails_closed_and_keeps_its_limits() -> Result<()> {
    if !tests::installed::postgresql(18) {
        return Ok(());
    }
    let _programs = tests::cluster::minors::of_major(18)?;
    fails_closed_and_keeps_its_limits(PgBouncer::V1_24)
}

#[cfg(feature = "suites")]
mod full {
    use super::*;

    fn with_each_pgbouncer(test: fn(&fixture::Fixture) -> Result<()>) -> Result<()> {
        let run = |release| fixture::Fixture::start(release)?.iter().try_for_each(test);
        tests::pgbouncers().into_iter().try_for_each(run)
    }

    #[test]
    fn a_reload_that_the_server_does_not_show_blocks_logins() -> Result<()> {
        with_each_pgbouncer(logins::a_hidden_reload_blocks_logins)
    }

    #[test]
    fn forwarded_writes_never_escape_the_writers_rules() -> Result<()> {
        with_each_pgbouncer(forwarding::the_writer_is_followed_or_logins_stop)
    }

    #[test]
    fn pgbouncer_survives_new_tls_settings_while_it_logs_in() -> Result<()> {
        with_each_pgbouncer(settings::reloads_during_server_logins_disconnect_nobody)
    }

    #[test]
    fn many_cancels_disconnect_nobody_while_roles_take_turns() -> Result<()> {
        with_each_pgbouncer(limits::many_cancels_disconnect_nobody)
    }

    #[test]
    fn clients_wait_for_a_server_for_longer_than_direct_ones() -> Result<()> {
        with_each_pgbouncer(settings::clients_of_a_read_only_pool_wait_for_a_server)
    }

    #[test]
    fn five_thousand_clients_share_fifty_connections_through_ten_switchovers() -> Result<()> {
        tests::pgbouncers().into_iter().try_for_each(five_thousand_clients)
    }

    fn five_thousand_clients(release: PgBouncer) -> Result<()> {
        const CLIENTS: u64 = 5_000;
        let cluster = Cluster::up(release.options(&["--replicas", "1"]))?;
        cluster.run("cluster modify main --pooler on --pooler-connections 50")?;
        let pooled = cluster.endpoint("main", "pooled-writer")?;
        pooled.pgbench("-i -s 5")?.finish()?;
        let clients =
            pooled.pgbench(&format!("-n -b simple-update -c {CLIENTS} -j 2 -R 300 -T 3600"))?;
        let history =
            || anyhow::Ok(pooled.sql("select count(*) from pgbench_history")?.parse::<u64>()?);
        for round in 0..=10 {
            let before = history()?;
            eventually(|| {
                let pool = &cluster.shown_endpoint("main", "pooled-writer")?["pool"];
                assert!(pool["servers"].as_u64() <= Some(50), "{pool}");
                ensure!(
                    pool["clients"].as_u64() >= Some(CLIENTS) && history()? > before + 1_000,
                    "{pool}"
                );
                Ok(())
            })?;
            assert!(pooled.sql(SESSIONS)?.parse::<u64>()? <= 50);
            if round < 10 {
                wait_for_replica(&cluster)?;
                eprintln!("{}", cluster.run("failover main")?);
            }
        }
        assert_eq!(clients.stop()?, history()?);
        Ok(())
    }
}
