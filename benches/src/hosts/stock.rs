//! A stock primary with two standbys, of which one must acknowledge each commit.

use std::path::Path;
use std::process::Command;

use anyhow::Result;

use super::deployment::{self, Deployment, Role};
use super::host::{DATABASE_HOST, Host};
use super::plan::Layout;
use super::{Arguments, data};
use crate::sixfold::free_port_pair;
use crate::stock::give_to_postgres;
use crate::system::{as_postgres, connect, run};

const HOSTS: [&str; 3] = [DATABASE_HOST, "b", "c"];
const SETTINGS: [&str; 4] = [
    "listen_addresses=127.0.0.1",
    "unix_socket_directories=",
    "min_wal_size=512MB",
    "synchronous_standby_names=ANY 1 (*)",
];

/// Starts the three servers, and loads the data if that has not been done.
pub(super) fn deploy(arguments: &Arguments) -> Result<Deployment> {
    let mut stock = Deployment::new(&arguments.site()?, Layout::Stock, &HOSTS)?;
    stock.hosts.iter().try_for_each(|host| give_to_postgres(host.dir()))?;
    let (port, [primary, standbys @ ..]) = (stock.port, HOSTS);
    let dir = stock.host(primary)?.data_directory(|new| {
        let options = ["-A", "trust", "-U", "postgres", "--locale=C.UTF-8", "-D"];
        run(as_postgres("initdb").current_dir("/").args(options).arg(new)).map(drop)
    })?;
    stock.start(primary, Role::Database, primary, &mut server(arguments, &dir, port))?;
    stock.wait_for(port, "select true")?;
    data::load(arguments, port)?;
    for name in standbys {
        let dir = stock.host(name)?.data_directory(|new| copy_primary(port, name, new))?;
        let own_port = free_port_pair()?;
        stock.replica_ports.push(own_port);
        let mut standby = server(arguments, &dir, own_port);
        standby.args(["-c", &format!("primary_conninfo=host=127.0.0.1 port={port} user=postgres")]);
        standby.args(["-c", &format!("primary_slot_name={name}")]);
        stock.start(name, Role::Replica, name, &mut standby)?;
    }
    stock.wait_for(
        port,
        "select count(*) = 2 from pg_stat_replication where sync_state = 'quorum'",
    )?;
    stock.hosts.iter().try_for_each(Host::limit_memory)?;
    Ok(stock)
}

fn copy_primary(port: u16, slot: &str, into: &Path) -> Result<()> {
    eprintln!("  copying the primary to host {slot} ...");
    connect(port)?.batch_execute(&format!(
        "select pg_drop_replication_slot(slot_name) from pg_replication_slots where slot_name = '{slot}'"
    ))?;
    let mut copy = as_postgres("pg_basebackup");
    copy.current_dir("/").args(["-h", "127.0.0.1", "-U", "postgres", "-p", &port.to_string()]);
    run(copy.args(["-R", "-c", "fast", "-C", "-S", slot, "-D"]).arg(into)).map(drop)
}

fn server(arguments: &Arguments, dir: &Path, port: u16) -> Command {
    let mut server = as_postgres("postgres");
    server.arg("-D").arg(dir).args(["-p", &port.to_string()]);
    for setting in deployment::settings(arguments).iter().map(String::as_str).chain(SETTINGS) {
        server.args(["-c", setting]);
    }
    server
}
