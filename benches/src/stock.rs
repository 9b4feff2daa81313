//! Stock PostgreSQL: alone, with two or six hot standbys, or with six `pg_receivewal`.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::bandwidth::hosts::{DATABASE_HOST, Hosts, STORAGE_HOST};
use crate::system::{System, as_postgres, connect, run};

const SETTINGS: &str = "
listen_addresses='127.0.0.1'
shared_buffers=1GB
max_wal_size=8GB
max_wal_senders=20
max_connections=300
";

/// A primary and its copies, stopped when dropped.
pub struct Stock {
    name: String,
    dir: tempfile::TempDir,
    port: u16,
    standbys: Vec<PathBuf>,
    receivers: Vec<Child>,
    /// Between the primary and the standbys of `standbys2`.
    round_trip: Duration,
}

impl Stock {
    /// Sets up the primary of `alone`, `standbys2`, `standbys6` or `receivers6`.
    ///
    /// # Errors
    /// When PostgreSQL's programs fail.
    pub fn up(name: &str) -> Result<Stock> {
        Stock::with(name, "")
    }

    /// The same with further lines of `postgresql.conf`.
    ///
    /// # Errors
    /// As [`Stock::up`].
    pub fn with(name: &str, settings: &str) -> Result<Stock> {
        let names = ["alone", "nofsync", "standbys2", "standbys6", "receivers6"];
        if !names.contains(&name) {
            bail!("no system `{name}`; there are {}, sixfold", names.join(", "));
        }
        let dir = tempfile::Builder::new().prefix("stock-").tempdir()?;
        give_to_postgres(dir.path())?;
        let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        let primary = dir.path().join("primary");
        run(as_postgres("initdb").arg("-D").arg(&primary).args(["-A", "trust", "-U", "postgres"]))?;
        let off = if name == "nofsync" { "fsync=off\nfull_page_writes=off\n" } else { "" };
        configure(&primary, &format!("{SETTINGS}port={port}\n{off}{settings}"), dir.path())?;
        let (name, round_trip) = (name.to_owned(), Duration::ZERO);
        let stock = Stock { name, dir, port, standbys: vec![], receivers: vec![], round_trip };
        stock.start(&primary)?;
        Ok(stock)
    }

    /// The directory with the primary and its copies.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Puts the standbys that are added later this far away.
    pub fn set_round_trip(&mut self, round_trip: Duration) {
        self.round_trip = round_trip;
    }

    /// Offers TLS to clients, with the kind of key that Sixfold makes. Standbys stream without it.
    ///
    /// # Errors
    /// When the certificate cannot be written.
    pub fn turn_tls_on(&self) -> Result<()> {
        use std::os::unix::fs::PermissionsExt as _;
        let made = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
        for (name, pem) in
            [("server.crt", made.cert.pem()), ("server.key", made.signing_key.serialize_pem())]
        {
            let path = self.primary().join(name);
            std::fs::write(&path, pem)?;
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600))?;
            give_to_postgres(&path)?;
        }
        configure(&self.primary(), "ssl=on", self.dir.path())?;
        self.stop_cleanly()?;
        self.start(&self.primary())
    }

    /// Restarts the primary cleanly, with its files out of the page cache.
    ///
    /// # Errors
    /// When PostgreSQL does not come up.
    pub fn restart_cold(&self) -> Result<()> {
        self.stop_cleanly()?;
        crate::disk::evict(&self.primary())?;
        self.start(&self.primary())?;
        Ok(connect(self.port)?.batch_execute("select 1")?)
    }

    fn stop_cleanly(&self) -> Result<()> {
        let mut stop = as_postgres("pg_ctl");
        run(stop.arg("-D").arg(self.primary()).args(["-m", "fast", "-t", "600", "stop"])).map(drop)
    }

    fn primary(&self) -> PathBuf {
        self.dir.path().join("primary")
    }

    fn start(&self, data: &Path) -> Result<()> {
        let log = data.with_extension("log");
        run(as_postgres("pg_ctl")
            .arg("-D")
            .arg(data)
            .arg("-l")
            .arg(log)
            .args(["-w", "-t", "120", "start"])
            .stdout(Stdio::null()))
        .map(drop)
    }

    /// Stops the primary without a checkpoint's mercy and starts it with cold caches.
    ///
    /// # Errors
    /// When PostgreSQL does not come up.
    pub fn crash_and_restart(&self) -> Result<Duration> {
        run(as_postgres("pg_ctl").arg("-D").arg(self.primary()).args(["-m", "immediate", "stop"]))?;
        crate::opening::drop_caches()?;
        let started = std::time::Instant::now();
        self.start(&self.primary())?;
        connect(self.port)?.simple_query("select 1")?;
        Ok(started.elapsed())
    }

    /// Copies the primary and starts a hot standby: its port.
    ///
    /// # Errors
    /// When PostgreSQL's programs fail.
    pub fn add_standby(&mut self, index: u16) -> Result<u16> {
        let (data, port) = self.copy_for_standby(index, "127.0.0.1")?;
        self.start(&data)?;
        Ok(port)
    }

    /// Starts two standbys on the storage host, of which one must acknowledge.
    ///
    /// # Errors
    /// When they do not come up.
    pub fn quorum_across(&mut self, hosts: &Hosts) -> Result<()> {
        let rules = self.primary().join("pg_hba.conf");
        let rule = format!("host replication all {STORAGE_HOST}/32 trust\n");
        std::fs::write(&rules, std::fs::read_to_string(&rules)? + &rule)?;
        connect(self.port)?.batch_execute("select pg_reload_conf()")?;
        for index in 1..=2 {
            let (data, _) = self.copy_for_standby(index, DATABASE_HOST)?;
            hosts.on_storage_host(|| self.start(&data))?;
        }
        self.require(1, 2)
    }

    /// The directory and port of a standby that reaches the primary at `host`.
    fn copy_for_standby(&mut self, index: u16, host: &str) -> Result<(PathBuf, u16)> {
        let data = self.dir.path().join(format!("standby{index}"));
        run(as_postgres("pg_basebackup")
            .args(["-h", "127.0.0.1", "-U", "postgres", "-p", &self.port.to_string(), "-D"])
            .arg(&data)
            .args(["-R", "-c", "fast"]))?;
        let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        let upstream = match self.round_trip {
            Duration::ZERO => self.port,
            round_trip => crate::delay::relay(self.port, round_trip)?,
        };
        let from = format!(
            "host={host} port={upstream} user=postgres sslmode=disable application_name=c{index}"
        );
        // One of two standbys must be able to take over: it has the primary's buffers, and a slot.
        let own = if self.name == "standbys2" {
            let slot = format!("select pg_create_physical_replication_slot('c{index}', true)");
            connect(self.port)?.batch_execute(&slot)?;
            format!("primary_slot_name=c{index}")
        } else {
            "shared_buffers=256MB".to_owned()
        };
        let settings = format!("port={port}\n{own}\nprimary_conninfo='{from}'\n");
        std::fs::remove_file(data.join("postgresql.auto.conf"))?;
        configure(&data, &settings, self.dir.path())?;
        self.standbys.push(data.clone());
        Ok((data, port))
    }

    /// Stops the last standby and throws its copy away.
    ///
    /// # Errors
    /// When it does not stop.
    pub fn remove_standby(&mut self) -> Result<()> {
        let data = self.standbys.pop().context("a standby")?;
        run(as_postgres("pg_ctl").arg("-D").arg(&data).args(["-m", "immediate", "stop"]))?;
        Ok(std::fs::remove_dir_all(data)?)
    }

    /// Makes commits wait for so many of the copies.
    fn require(&self, needed: u16, copies: u16) -> Result<()> {
        let mut client = connect(self.port)?;
        let names = (1..=copies).map(|index| format!("c{index}")).collect::<Vec<_>>().join(", ");
        client.simple_query(&format!(
            "alter system set synchronous_standby_names = 'ANY {needed} ({names})'"
        ))?;
        client.simple_query("select pg_reload_conf()")?;
        for _ in 0..300 {
            let ready: i64 = client
                .query_one(
                    "select count(*) from pg_stat_replication where sync_state = 'quorum'",
                    &[],
                )?
                .get(0);
            if ready == i64::from(copies) {
                return Ok(());
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        bail!("{copies} synchronous copies did not come up")
    }

    fn add_receiver(&mut self, index: u16) -> Result<()> {
        let into = self.dir.path().join(format!("receiver{index}"));
        std::fs::create_dir(&into)?;
        give_to_postgres(&into)?;
        let child = as_postgres("pg_receivewal")
            .env("PGAPPNAME", format!("c{index}"))
            .args(["-h", "127.0.0.1", "-U", "postgres", "-p", &self.port.to_string(), "-D"])
            .arg(&into)
            .args(["--synchronous", "--no-loop"])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        self.receivers.push(child);
        Ok(())
    }
}

impl System for Stock {
    fn name(&self) -> &str {
        &self.name
    }

    fn port(&self) -> u16 {
        self.port
    }

    fn quorum(&mut self) -> Result<()> {
        let (copies, needed) = if self.name == "standbys2" { (2, 1) } else { (6, 4) };
        for index in 1..=copies {
            match self.name.as_str() {
                "standbys2" | "standbys6" => drop(self.add_standby(index)?),
                "receivers6" => self.add_receiver(index)?,
                _ => return Ok(()),
            }
        }
        self.require(needed, copies)
    }

    fn compute_pids(&self) -> Result<Vec<u32>> {
        Ok(vec![postmaster(&self.primary())?])
    }

    fn storage_pids(&self) -> Result<Vec<u32>> {
        let standbys = self.standbys.iter().map(|data| postmaster(data));
        let receivers = self.receivers.iter().map(|child| Ok(child.id()));
        standbys.chain(receivers).collect()
    }

    fn bytes_to_one_copy(&self) -> Result<Option<u64>> {
        let row = connect(self.port)?.query_one(
            "select (avg(sent_lsn - '0/0'))::bigint from pg_stat_replication where sync_state = 'quorum'",
            &[],
        )?;
        Ok(row.get::<_, Option<i64>>(0).and_then(|bytes| u64::try_from(bytes).ok()))
    }
}

impl Drop for Stock {
    fn drop(&mut self) {
        for child in &mut self.receivers {
            if let Err(error) = child.kill().and_then(|()| child.wait()) {
                eprintln!("stopping a receiver: {error}");
            }
        }
        for data in self.standbys.iter().chain([&self.primary()]) {
            let stop = &mut as_postgres("pg_ctl");
            if let Err(error) = run(stop.arg("-D").arg(data).args(["-m", "immediate", "stop"])) {
                eprintln!("stopping {}: {error:#}", data.display());
            }
        }
    }
}

fn postmaster(data: &Path) -> Result<u32> {
    let text = std::fs::read_to_string(data.join("postmaster.pid"))?;
    text.lines().next().context("a pid")?.trim().parse().context("a pid")
}

/// Adds settings to a new cluster; its socket goes to `sockets`.
///
/// # Errors
/// When the file cannot be written.
pub fn configure(data: &Path, settings: &str, sockets: &Path) -> Result<()> {
    use std::io::Write;
    let mut file = std::fs::File::options().append(true).open(data.join("postgresql.conf"))?;
    Ok(writeln!(file, "{settings}\nunix_socket_directories='{}'", sockets.display())?)
}

/// Hands a directory to the user that PostgreSQL runs as, when we are root.
///
/// # Errors
/// When `chown` fails.
pub fn give_to_postgres(dir: &Path) -> Result<()> {
    // SAFETY: geteuid(2) has no preconditions.
    if unsafe { libc::geteuid() } == 0 {
        run(std::process::Command::new("chown").arg("postgres:postgres").arg(dir))?;
    }
    Ok(())
}
