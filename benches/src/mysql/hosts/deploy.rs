//! Starts a system on its hosts, and loads sysbench's tables unless its disks have them from an earlier run.

use std::process::Command;

use anyhow::Result;
use rustix::process::Signal;

use crate::hosts::deployment::{Deployment, Role};
use crate::hosts::host::{DATABASE_HOST, Host};
use crate::hosts::ours::{self, Engine};
use crate::hosts::plan::Layout;
use crate::hosts::site::Site;
use crate::mysql::Arguments;
use crate::mysql::clients::{Ports, login};
use crate::mysql::stock::Server;
use crate::mysql::systems::SETTINGS;
use crate::sixfold::free_port_pair;

const STOCK_HOSTS: [&str; 3] = [DATABASE_HOST, "b", "c"];
const STOCK_OPTIONS: [&str; 5] = [
    // Sixfold's defaults, which also suit a stock server with one core or a slow disk.
    "--innodb-log-writer-threads=0",
    "--innodb-io-capacity=200",
    "--innodb-io-capacity-max=20000",
    // The source's port changes with every start.
    "--skip-replica-start",
    "--relay-log=relay",
];

pub fn deploy(arguments: &Arguments, site: &Site, layout: Layout) -> Result<Deployment> {
    match layout {
        Layout::Stock => deploy_stock(arguments, site),
        Layout::Separate | Layout::Shared => {
            ours::deploy_engine(site, arguments.files.binary()?, layout, arguments)
        }
    }
}

impl Engine for Arguments {
    fn configure(&self, instance: &mut Command, _host: &Host) -> Result<()> {
        instance.arg("--engine=mysql");
        instance
            .args(self.engine_version.iter().map(|series| format!("--engine-version={series}")));
        instance.args(SETTINGS.map(|setting| format!("--set={setting}")));
        Ok(())
    }

    fn wait_for(&self, deployment: &Deployment, port: u16) -> Result<()> {
        deployment.wait_until("a login", || login(port).map(|_| true))
    }

    fn load(&self, port: u16) -> Result<()> {
        let mut session = login(port)?;
        if session.query("SELECT * FROM sbtest.loaded").is_err() {
            eprintln!("  loading the data ...");
            session.query("DROP DATABASE IF EXISTS sbtest")?;
            self.sysbench().prepare(Ports(port, port))?;
            session.query("CREATE TABLE sbtest.loaded (id INT PRIMARY KEY)")?;
        }
        Ok(())
    }
}

fn deploy_stock(arguments: &Arguments, site: &Site) -> Result<Deployment> {
    let server = Server::find(arguments.engine_version.as_deref())?;
    let mut stock = Deployment::new(site, Layout::Stock, &STOCK_HOSTS)?;
    // MySQL ignores SIGINT.
    stock.stop_signal = Signal::TERM;
    for (name, id) in STOCK_HOSTS.into_iter().zip(1..) {
        let is_source = name == DATABASE_HOST;
        let (role, port) = if is_source {
            (Role::Database, stock.port)
        } else {
            (Role::Replica, free_port_pair()?)
        };
        let data = stock.host(name)?.data_directory(|new| server.create(new))?;
        stock.start(name, role, name, server.command(&data, port, id).args(STOCK_OPTIONS))?;
        arguments.wait_for(&stock, port)?;
        if is_source {
            server.make_source(port)?;
        } else {
            resume_replica(&server, port, stock.port)?;
            stock.replica_ports.push(port);
        }
    }
    stock.wait_until("both replicas", || server.has_replicas(stock.port))?;
    arguments.load(stock.port)?;
    stock.hosts.iter().try_for_each(Host::limit_memory)?;
    Ok(stock)
}

/// A replica forgets its position when it is given a port. Like Sixfold's processes here, it uses no TLS.
fn resume_replica(server: &Server, port: u16, source: u16) -> Result<()> {
    let mut session = login(port)?;
    let status = session.query("SHOW REPLICA STATUS")?;
    let file = status.get("Relay_Source_Log_File").unwrap_or_default();
    let offset = status.get("Exec_Source_Log_Pos").unwrap_or("4");
    let options = format!(
        ", source_ssl = 0, source_auto_position = 0, source_log_file = '{file}', source_log_pos = {offset}"
    );
    server.follow(&mut session, source, &options)
}
