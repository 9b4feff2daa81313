//! A stock primary and its standby, with the preload library as a module, and the proxy in front of the standby.

use std::fs;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use forward::session::Event;
use forward::{Cluster, Connection, Proxy, Replay, Timeouts, Writer};
use postgres::{Client, NoTls, SimpleQueryMessage};

pub const PATIENCE: Duration = Duration::from_secs(120);
const LIBRARY: &str = "libsixfold_shim.so";
const RULES: &str =
    "host all postgres 127.0.0.1/32 trust\nhost replication postgres 127.0.0.1/32 trust\n";
const PASSWORDS: &str = "host all all 127.0.0.1/32 scram-sha-256\n";
/// Roles that the two servers treat differently.
const ON_PRIMARY: &str =
    "host all reader all reject\nhostnossl all encrypted all reject\nhost all unproven all trust\n";
const ON_STANDBY: &str = "host all trusted 127.0.0.1/32 trust\n";

/// What the proxy is told about its surroundings.
#[derive(Default)]
pub struct World {
    pub writer: Option<u16>,
    pub term: u64,
    /// An address for new clients that the writer would have to be told.
    pub client: Option<SocketAddr>,
    pub events: Vec<Event>,
}

#[derive(Clone)]
struct Surroundings {
    world: Arc<Mutex<World>>,
    standby: Arc<Mutex<Client>>,
    data: PathBuf,
}

impl Cluster for Surroundings {
    fn writer(&self) -> Option<Writer> {
        let port = self.world.lock().expect("no panic").writer?;
        Some(Writer { address: format!("127.0.0.1:{port}"), added_latency: Duration::ZERO })
    }

    fn term(&self) -> u64 {
        self.world.lock().expect("no panic").term
    }

    fn replay(&self) -> Option<Replay> {
        let position = value(
            &mut self.standby.lock().expect("no panic"),
            "select pg_last_wal_replay_lsn() - '0/0'",
        );
        position.ok()?.parse().ok().map(Replay::At)
    }

    fn certificate_files(&self) -> (PathBuf, PathBuf) {
        (self.data.join("server.crt"), self.data.join("server.key"))
    }

    fn state_address(&self, _: &TcpStream, client: SocketAddr) -> io::Result<()> {
        Err(io::Error::new(ErrorKind::PermissionDenied, format!("cannot state {client}")))
    }

    fn count(&self, event: Event) {
        self.world.lock().expect("no panic").events.push(event);
    }
}

struct Server {
    data: PathBuf,
    port: u16,
}

impl Drop for Server {
    fn drop(&mut self) {
        run(as_postgres("pg_ctl").args(["stop", "-m", "immediate", "-D"]).arg(&self.data)).ok();
    }
}

impl Server {
    fn start(data: PathBuf, rules: &str) -> Result<Server> {
        let library = data.with_file_name(LIBRARY);
        let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        let key = rcgen::KeyPair::generate()?;
        let certificate =
            rcgen::CertificateParams::new(["localhost".to_owned()])?.self_signed(&key)?;
        let settings = format!(
            "port = {port}\nlisten_addresses = '127.0.0.1'\nunix_socket_directories = ''\nssl = on\nfsync = off\n\
             shared_buffers = 16MB\nautovacuum = off\nmax_prepared_transactions = 2\n\
             sixfold.consistency = 'session'\nsixfold.route = 'auto'\nshared_preload_libraries = '{}'\n",
            library.display()
        );
        for (name, text) in [
            ("server.key", key.serialize_pem()),
            ("server.crt", certificate.pem()),
            ("postgresql.conf", settings),
            ("pg_hba.conf", format!("{RULES}{rules}{PASSWORDS}")),
        ] {
            fs::write(data.join(name), text)?;
            hand_over(&data.join(name), 0o600)?;
        }
        let server = Server { data, port };
        let log = server.data.with_extension("log");
        run(as_postgres("pg_ctl")
            .args(["start", "-t", "120", "-D"])
            .arg(&server.data)
            .arg("-l")
            .arg(&log))
        .with_context(|| fs::read_to_string(&log).unwrap_or_default())?;
        Ok(server)
    }
}

pub struct Fixture {
    /// The proxy, which waits as long as it takes.
    pub port: u16,
    /// A proxy with short timeouts.
    pub impatient_port: u16,
    surroundings: Surroundings,
    standby: Server,
    primary: Server,
    _directory: tempfile::TempDir,
}

impl Fixture {
    pub fn start() -> Result<Fixture> {
        let directory = tempfile::tempdir()?;
        hand_over(directory.path(), 0o700)?;
        fs::copy(library()?, directory.path().join(LIBRARY))?;
        let [first, second] = ["primary", "standby"].map(|name| directory.path().join(name));
        run(as_postgres("initdb")
            .args(["-N", "-U", "postgres", "--locale=C", "-E", "UTF8"])
            .arg(&first))?;
        let primary = Server::start(first, ON_PRIMARY)?;
        let from = format!("host=127.0.0.1 port={} user=postgres sslmode=disable", primary.port);
        run(as_postgres("pg_basebackup")
            .args(["-RN", "-c", "fast", "-d", &from, "-D"])
            .arg(&second))?;
        let standby = Server::start(second, ON_STANDBY)?;
        let surroundings = Surroundings {
            world: Arc::default(),
            standby: Arc::new(Mutex::new(connect(standby.port, "")?)),
            data: standby.data.clone(),
        };
        let serve =
            |connect, replay| listen(&surroundings, standby.port, Timeouts { connect, replay });
        let port = serve(PATIENCE, PATIENCE)?;
        let impatient_port = serve(Duration::from_secs(5), Duration::from_millis(50))?;
        let fixture =
            Fixture { port, impatient_port, surroundings, standby, primary, _directory: directory };
        fixture.primary()?.batch_execute(
            "create table t (n int); create sequence s;
             create function bump() returns int language sql as 'insert into t values (1) returning n'",
        )?;
        fixture.reset().map(|()| fixture)
    }

    /// Undoes what a case has done to the world, and lets the standby catch up.
    pub fn reset(&self) -> Result<()> {
        *self.world() = World { writer: Some(self.primary.port), ..World::default() };
        self.on_standby("select pg_wal_replay_resume()")?;
        self.primary()?.batch_execute("delete from t")?;
        self.catch_up()
    }

    pub fn catch_up(&self) -> Result<()> {
        let position = value(&mut self.primary()?, "select pg_current_wal_flush_lsn()")?;
        let sql = format!("select pg_last_wal_replay_lsn() >= '{position}'");
        wait_until("the standby catches up", || Ok(self.on_standby(&sql)? == "t"))
    }

    pub fn pause_replay(&self) -> Result<()> {
        self.on_standby("select pg_wal_replay_pause()")?;
        let sql = "select pg_get_wal_replay_pause_state()";
        wait_until("replay pauses", || Ok(self.on_standby(sql)? == "paused"))
    }

    pub fn on_standby(&self, sql: &str) -> Result<String> {
        value(&mut self.surroundings.standby.lock().expect("no panic"), sql)
    }

    pub fn world(&self) -> MutexGuard<'_, World> {
        self.surroundings.world.lock().expect("no panic")
    }

    pub fn primary_port(&self) -> u16 {
        self.primary.port
    }

    pub fn standby_port(&self) -> u16 {
        self.standby.port
    }

    pub fn primary(&self) -> Result<Client> {
        connect(self.primary.port, "")
    }

    pub fn client(&self) -> Result<Client> {
        connect(self.port, "")
    }
}

/// The preload library, which `make test` has built.
fn library() -> Result<PathBuf> {
    if let Some(built) = std::env::var_os("SIXFOLD_SHIM") {
        return Ok(built.into());
    }
    let own = std::env::current_exe()?;
    let profile = own.ancestors().nth(5).context("not in target/PROFILE/build/PACKAGE/HASH/out")?;
    let release = profile.ends_with("release").then_some("--release");
    run(Command::new(env!("CARGO"))
        .args(["build", "--quiet", "-p", "sixfold-shim"])
        .args(release))?;
    Ok(profile.join(LIBRARY))
}

fn listen(surroundings: &Surroundings, standby: u16, timeouts: Timeouts) -> Result<u16> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let port = listener.local_addr()?.port();
    let (proxy, surroundings) =
        (Arc::new(Proxy::new(surroundings.clone(), timeouts)), surroundings.clone());
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let (proxy, surroundings) = (Arc::clone(&proxy), surroundings.clone());
            std::thread::spawn(move || -> io::Result<()> {
                let replica = TcpStream::connect(("127.0.0.1", standby))?;
                replica.set_nodelay(true).and(client.set_nodelay(true))?;
                let address = surroundings
                    .world
                    .lock()
                    .expect("no panic")
                    .client
                    .unwrap_or(client.peer_addr()?);
                let verifier = Box::new(move |role: &str| -> Option<String> {
                    let sql = "select rolpassword from pg_authid where rolname = $1";
                    surroundings
                        .standby
                        .lock()
                        .expect("no panic")
                        .query_one(sql, &[&role])
                        .ok()?
                        .get(0)
                });
                proxy.serve(Connection { client, address, replica: replica.into(), verifier });
                Ok(())
            });
        }
    });
    Ok(port)
}

/// Later options override earlier ones.
pub fn connect(port: u16, options: &str) -> Result<Client> {
    let to = format!("host=127.0.0.1 port={port} user=postgres dbname=postgres {options}");
    Ok(Client::connect(&to, NoTls)?)
}

/// The first column of the last row of a simple query; empty without one.
pub fn value(client: &mut Client, sql: &str) -> Result<String> {
    let messages = client.simple_query(sql).with_context(|| sql.to_owned())?;
    let first = |message: &SimpleQueryMessage| match message {
        SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
        _ => None,
    };
    Ok(messages.iter().rev().find_map(first).unwrap_or_default())
}

/// Runs each query and compares its value, or its SQLSTATE after `!`.
pub fn script(client: &mut Client, steps: &[(&str, &str)]) -> Result<()> {
    for (index, (sql, wanted)) in steps.iter().enumerate() {
        let got = value(client, sql).unwrap_or_else(|error| {
            let code = error.downcast_ref::<postgres::Error>().and_then(postgres::Error::code);
            let code = format!("!{}", code.map_or("closed", |code| code.code()));
            if code == *wanted { code } else { format!("{error:#}") }
        });
        ensure!(got == *wanted, "step {index}, `{sql}`: got `{got}`, not `{wanted}`");
    }
    Ok(())
}

pub fn wait_until(what: &str, mut condition: impl FnMut() -> Result<bool>) -> Result<()> {
    let began = Instant::now();
    while !condition()? {
        ensure!(began.elapsed() < PATIENCE, "timed out until {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

pub fn program(name: &str) -> Command {
    let directory =
        std::env::var_os("SIXFOLD_PG_BIN").unwrap_or("/usr/lib/postgresql/15/bin".into());
    Command::new(Path::new(&directory).join(name))
}

/// Runs a command, and returns its output.
pub fn run(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("{command:?}"))?;
    if !output.status.success() {
        bail!("{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// The user and group that run the servers, if the tests run as root.
fn owner() -> Option<(u32, u32)> {
    let id = |flag| run(Command::new("id").args([flag, "postgres"])).ok()?.parse().ok();
    rustix::process::geteuid().is_root().then(|| id("-u").zip(id("-g"))).flatten()
}

fn as_postgres(name: &str) -> Command {
    let mut command = program(name);
    if let Some((user, group)) = owner() {
        command.uid(user).gid(group).current_dir("/").env("HOME", "/nonexistent");
    }
    command
}

fn hand_over(path: &Path, mode: u32) -> io::Result<()> {
    fs::set_permissions(path, fs::Permissions::from_mode(mode))?;
    owner().map_or(Ok(()), |(user, group)| chown(path, Some(user), Some(group)))
}
