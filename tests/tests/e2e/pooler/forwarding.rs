//! A write that the writer would refuse does not get through `pooled-reader`. `access` compares the two servers' rules.

use anyhow::{Result, ensure};
use postgres::NoTls;
use tests::cluster::systemd::eventually;

use super::fixture::Fixture;
use super::logins::{FOLLOWS_WITHIN, prepend_rule, reload};

const WRITE: &str = "insert into notes default values";
/// The router itself uses TLS.
const REJECT: &str = "hostnossl all scribe all reject";

pub fn the_writer_is_followed_or_logins_stop(pooler: &Fixture) -> Result<()> {
    let cluster = &pooler.cluster;
    pooler
        .direct
        .sql("create role scribe login; create table notes(); grant all on notes to scribe")?;
    cluster.run("cluster add-instance main")?;
    let readers = cluster.endpoint("main", "pooled-reader")?;
    let connect = || anyhow::Ok(readers.config().user("scribe").dbname("postgres").connect(NoTls)?);
    let wait_for_replica = || {
        eventually(|| {
            ensure!(readers.sql("select pg_is_in_recovery()")? == "t");
            Ok(())
        })
    };
    let mut admitted = Vec::new();

    wait_for_replica()?;
    let restore = prepend_rule(pooler, REJECT)?;
    reload(pooler)?;
    let mut earlier = eventually(connect)?;
    cluster.run("cluster modify main --write-forwarding on")?;
    wait_for_replica()?;
    admitted.extend(earlier.batch_execute(WRITE).map(|()| "a client from before forwarding"));
    restore()?;
    eventually(|| Ok(connect()?.batch_execute(WRITE)?))?;

    // This locks the writer's daemon out.
    let restore = prepend_rule(pooler, &format!("{REJECT}\nlocal all all reject"))?;
    reload(pooler)?;
    pooler.wait_for_warning("logins_blocked", "cannot read")?;
    admitted.extend(connect().map(|_| "a client while the writer's rules cannot be read"));
    restore()?;

    cluster.run("cluster modify-instance main local-1 --set ssl_min_protocol_version=TLSv1.3")?;
    std::thread::sleep(FOLLOWS_WITHIN);
    let write_with = |version| {
        let mut psql = readers.program("psql");
        psql.envs([("PGSSLMODE", "require"), ("PGSSLMAXPROTOCOLVERSION", version)]);
        ensure!(psql.args(["-Xwc", WRITE]).output()?.status.success());
        Ok(version)
    };
    eventually(|| write_with("TLSv1.3"))?;
    admitted.extend(write_with("TLSv1.2"));
    ensure!(admitted.is_empty(), "it has admitted {admitted:?}");
    Ok(())
}
