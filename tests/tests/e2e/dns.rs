//! DNS names and the certificates for them, on three hosts and a client that knows only names.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tests::Namespaces;
use tests::cluster::{PATIENCE, open_to_everyone, sixfold_binary};
use tests::tools::pg_bin;

const HOSTS: [(&str, &str); 4] =
    [("host1", "10.0.0.1"), ("host2", "10.0.0.2"), ("host3", "10.0.0.3"), ("client", "10.0.0.9")];
const RESOLV_CONF: &str =
    "nameserver 10.0.0.1\nnameserver 10.0.0.2\nnameserver 10.0.0.3\noptions timeout:1\n";
const PASSWORD: &str = "correct-horse";
const WRITER: &str = "main.cluster.db.test";

/// Its standard output, if it succeeds.
fn run(command: &mut Command) -> Result<String> {
    let output = command.output()?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?} failed: {said}");
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

fn eventually<T>(attempt: impl Fn() -> Result<T>) -> Result<T> {
    let begun = Instant::now();
    loop {
        match attempt() {
            Err(_) if begun.elapsed() < PATIENCE => std::thread::sleep(Duration::from_millis(200)),
            outcome => return outcome,
        }
    }
}

/// The processes end with the network, before their files go.
struct Installation {
    network: Namespaces,
    dir: tempfile::TempDir,
}

impl Installation {
    /// Runs a test on three hosts that were set up with these options of `init`.
    fn test(options: &str, test: impl FnOnce(&Installation) -> Result<()>) -> Result<()> {
        let dir = tempfile::Builder::new().prefix("sixfold-e2e-").tempdir()?;
        open_to_everyone(dir.path())?;
        if !tests::installed::program("etcd") {
            return Ok(());
        }
        let Some(network) = Namespaces::new(&HOSTS) else { return Ok(()) };
        let hosts = Installation { network, dir };
        // The service user may have no access to the build directory.
        std::fs::copy(sixfold_binary(), hosts.path("sixfold"))?;
        for library in ["libsixfold_shim.so", "libsixfold_mysql_shim.so"] {
            std::fs::copy(sixfold_binary().with_file_name(library), hosts.path(library))?;
        }
        std::fs::write(hosts.path("resolv.conf"), RESOLV_CONF)?;
        let outcome = hosts.set_up(options).and_then(|()| test(&hosts));
        let logs = "tail -n 5 host?/var/log/sixfold/[adh]*.log host?/var/lib/sixfold/agent/log/*";
        let mut tail = Command::new("sh");
        tail.args(["-c", &format!("{logs} | cut -c -300")]).current_dir(hosts.dir.path());
        outcome.with_context(|| run(&mut tail).unwrap_or_default())
    }

    fn set_up(&self, options: &str) -> Result<()> {
        self.on_host("host1", &format!("init --hosts 10.0.0.1,10.0.0.2,10.0.0.3 {options}"))?;
        self.on_host("host2", "join host1/etc/sixfold/join.json")?;
        let said = self.on_host("host3", "join host1/etc/sixfold/join.json")?;
        ensure!(said.starts_with("ready"), "{said}");
        Ok(())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn sixfold(&self, host: &str, words: &str) -> Command {
        let mut command = self.network.command(host, self.path("sixfold"));
        command.env("SIXFOLD_LOG_FILE_SIZE", "4MB").env_remove("SIXFOLD_SHIM");
        command.current_dir(self.dir.path()).args(words.split_whitespace());
        command
    }

    /// A command that works on a host's files.
    fn on_host(&self, host: &str, words: &str) -> Result<String> {
        run(self.sixfold(host, words).arg("--root").arg(self.path(host)))
    }

    /// A command that asks the control plane.
    fn manage(&self, words: &str) -> Result<Value> {
        let mut command = self.sixfold("host2", words);
        command.args(["--json", "--config", "host2/etc/sixfold/agent.toml"]);
        Ok(serde_json::from_str(&run(&mut command)?)?)
    }

    /// Checks that the audit trail has a successful run of a command, with this value among its arguments.
    fn check_audited(&self, command: &str, value: &str) -> Result<()> {
        let trail = self.manage("audit sixfold --limit 1000")?;
        let is_it = |entry: &Value| {
            let mut arguments = entry["changes"].as_array().into_iter().flatten();
            entry["action"] == format!("sixfold {command}")
                && entry["result"] == "ok"
                && arguments.any(|argument| argument["new"] == value)
        };
        ensure!(trail["entries"].as_array().into_iter().flatten().any(is_it), "{trail:#}");
        Ok(())
    }

    fn create(&self, words: &str) -> Result<Value> {
        std::fs::write(self.path("password"), PASSWORD)?;
        self.manage(&format!("cluster create {words} --password-file password"))
    }

    fn fetch_ca(&self) -> Result<()> {
        Ok(std::fs::write(self.path("ca.crt"), self.on_host("host3", "dns ca")?)?)
    }

    /// A program on the client, whose resolver knows only the three hosts. The mount is private to it.
    fn client(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = self.network.command("client", "unshare");
        let script = r#"mount --bind resolv.conf /etc/resolv.conf && exec "$@""#;
        command
            .args(["--mount", "sh", "-c", script, "sh"])
            .arg(program)
            .current_dir(self.dir.path());
        command
    }

    fn psql(&self, target: &str, sql: &str) -> Result<String> {
        let options = "user=postgres sslmode=verify-full sslrootcert=ca.crt connect_timeout=10";
        let mut psql = self.client(pg_bin().join("psql"));
        run(psql.env("PGPASSWORD", PASSWORD).args(["-qAtXc", sql, &format!("{target} {options}")]))
    }

    /// Waits until a name has the addresses of exactly these hosts.
    fn resolves(&self, name: &str, hosts: &[&str]) -> Result<()> {
        eventually(|| {
            let said = run(self.client("getent").args(["ahostsv4", name]))?;
            let found = HOSTS.iter().filter(|(_, address)| said.contains(address));
            ensure!(found.map(|(host, _)| host).eq(hosts), "{name} is not at {hosts:?}: {said}");
            Ok(())
        })
    }

    /// The ledger grows while a host is cut off, and the host is out of the name meanwhile.
    fn survives_without(&self, lost: &str) -> Result<()> {
        let (all, writer) = (["host1", "host2", "host3"], format!("host={WRITER}"));
        let insert = "insert into ledger default values; select count(*) from ledger";
        let before: u32 = eventually(|| self.psql(&writer, insert))?.parse()?;
        self.network.cut(lost)?;
        self.resolves(WRITER, &Vec::from_iter(all.into_iter().filter(|host| *host != lost)))?;
        let after: u32 = eventually(|| self.psql(&writer, insert))?.parse()?;
        ensure!(after > before, "commits were lost without {lost}");
        self.network.mend()?;
        self.resolves(WRITER, &all)
    }
}

/// The connection options of an endpoint in the output of `sixfold cluster`.
fn target(endpoint: &Value) -> Result<String> {
    let name = endpoint["dns_name"].as_str().context("a DNS name")?;
    Ok(format!("host={name} port={}", endpoint["dns_port"]))
}

#[test]
fn a_client_that_knows_only_names_verifies_the_servers_and_outlives_the_writers_host() -> Result<()>
{
    Installation::test("--domain DB.test.", |hosts| {
        let main = hosts.create("main --instances 2 --set shared_buffers=32MB")?;
        ensure!(main["endpoints"][0]["dns_name"] == WRITER, "{main:#}");
        ensure!(main["instances"][0]["host"] == "host1", "{main:#}");
        hosts.fetch_ca()?;
        hosts.psql(&target(&main["endpoints"][0])?, "create table ledger ()")?;
        let show = "cluster show main --config host2/etc/sixfold/agent.toml";
        let shown = run(&mut hosts.sixfold("host2", show))?;
        ensure!(shown.contains(WRITER) && shown.contains("10.0.0.1:5432"), "{shown}");
        let main = hosts.manage("cluster set-endpoint main reports --members main-2")?;
        let instance = "host=main-2.instance.db.test port=5434".to_owned();
        for target in [target(&main["endpoints"][2])?, instance] {
            let name = hosts.psql(&target, "select aurora_db_instance_identifier()")?;
            ensure!(name == "main-2", "{target} leads to {name}");
        }
        hosts.psql(&target(&main["endpoints"][1])?, "select")?;
        let other = hosts.psql("host=other.cluster.db.test hostaddr=10.0.0.1", "select");
        ensure!(other.is_err_and(|error| error.to_string().contains("does not match host name")));
        hosts.survives_without("host1")
    })
}

#[cfg(feature = "suites")]
mod full {
    use tests::cluster::signal;

    use super::*;

    fn kill(hosts: &Installation, host: &str, service: &str, number: i32) -> Result<()> {
        let file = hosts.path(&format!("{host}/var/log/sixfold/{service}.pid"));
        let text = std::fs::read_to_string(file)?;
        signal(text.split_whitespace().next().context("a pid")?.parse()?, number);
        Ok(())
    }

    #[test]
    fn a_domain_added_later_survives_each_host_a_drain_and_the_control_plane() -> Result<()> {
        Installation::test("", |hosts| {
            let main = hosts.create("main --instances 3 --set shared_buffers=32MB")?;
            ensure!(main["endpoints"][0]["dns_name"].is_null(), "{main:#}");
            std::fs::copy(hosts.path("host1/etc/sixfold/join.json"), hosts.path("old.json"))?;
            hosts.on_host("host2", "dns enable db.test")?;
            hosts.check_audited("dns enable", "db.test")?;
            hosts.fetch_ca()?;
            // A repetition keeps the CA, and so does the earlier join file.
            hosts.on_host("host1", "dns enable db.test")?;
            hosts.on_host("host3", "join old.json")?;
            let other = hosts.on_host("host1", "dns enable other.test");
            ensure!(other.is_err_and(|error| error.to_string().contains("cannot be changed")));
            eventually(|| hosts.psql(&format!("host={WRITER}"), "create table ledger ()"))?;
            for host in ["host1", "host2", "host3"] {
                hosts.survives_without(host)?;
            }

            eventually(|| hosts.manage("host drain host3"))?;
            hosts.resolves(WRITER, &["host1", "host2"])?;
            hosts.manage("host undrain host3")?;
            hosts.resolves(WRITER, &["host1", "host2", "host3"])?;

            let join = "join old.json --name host4 --az a --address 10.0.0.9";
            let stale = hosts.on_host("client", join);
            ensure!(stale.is_err_and(|error| error.to_string().contains("lacks the domain")));
            let keyless = hosts.on_host("client", "dns enable db.test");
            ensure!(keyless.is_err_and(|error| error.to_string().contains("which has it")));
            hosts.on_host("host1", "dns enable db.test")?;
            ensure!(hosts.on_host("client", join)?.starts_with("ready"));

            for host in ["host1", "host2", "host3"] {
                kill(hosts, host, "control", libc::SIGSTOP)?;
                kill(hosts, host, "dns", libc::SIGKILL)?;
            }
            hosts.resolves(WRITER, &["host1", "host2", "host3"])?;
            hosts.network.cut("host2")?;
            hosts.resolves(WRITER, &["host1", "host3"])
        })
    }

    #[test]
    fn a_new_ca_reaches_mariadb_a_stopped_cluster_and_a_host_with_an_old_join_file() -> Result<()> {
        Installation::test("--domain db.test", |hosts| {
            hosts.create("main --instances 1 --set shared_buffers=32MB")?;
            hosts.create("shop --engine mysql --instances 1 --user app")?;
            hosts.manage("cluster stop main")?;
            std::fs::copy(hosts.path("host1/etc/sixfold/join.json"), hosts.path("old.json"))?;
            for step in ["prepare", "prepare", "switch", "switch", "finish", "finish"] {
                hosts.on_host("host2", &format!("dns rotate-ca {step}"))?;
                hosts.check_audited("dns rotate-ca", step)?;
            }
            hosts.on_host("host3", "join old.json")?;
            hosts.fetch_ca()?;
            let mut client = hosts.client("mariadb");
            client.args(["-h", "shop.cluster.db.test", "-u", "app", "--ssl-ca=ca.crt"]);
            run(client
                .args(["--ssl-verify-server-cert", "-e", "do 1"])
                .env("MYSQL_PWD", PASSWORD))?;
            hosts.manage("cluster start main")?;
            hosts.psql(&format!("host={WRITER}"), "select")?;

            let join = "join old.json --name host4 --az a --address 10.0.0.9";
            let stale = hosts.on_host("client", join);
            ensure!(stale.is_err_and(|error| error.to_string().contains("an earlier CA")));
            let behind = hosts.on_host("client", "dns rotate-ca prepare");
            ensure!(behind.is_err_and(|error| error.to_string().contains("lacks the newest CA")));
            hosts.on_host("host1", "dns rotate-ca finish")?;
            ensure!(hosts.on_host("client", join)?.starts_with("ready"));
            ensure!(hosts.on_host("client", "dns ca")? == hosts.on_host("host1", "dns ca")?);
            Ok(())
        })
    }

    #[test]
    fn certificates_are_replaced_without_a_restart_and_a_users_own_wins() -> Result<()> {
        Installation::test("--domain db.test", |hosts| {
            hosts.create("main --instances 1 --set shared_buffers=32MB")?;
            hosts.create("shop --engine mysql --instances 1 --user app")?;
            hosts.fetch_ca()?;
            let writer = format!("host={WRITER}");
            let mariadb = || {
                let mut client = hosts.client("mariadb");
                client.args(["-h", "shop.cluster.db.test", "-u", "app", "--ssl-ca=ca.crt"]);
                client.args(["--ssl-verify-server-cert", "-Ne", "show status like 'Ssl_cipher'"]);
                run(client.env("MYSQL_PWD", PASSWORD))
            };
            ensure!(mariadb()?.contains("TLS"));
            let started = hosts.psql(&writer, "select pg_postmaster_start_time()")?;

            let instances = "var/lib/sixfold/agent/instances";
            let pgdata = hosts.path(&format!("host1/{instances}/main-1/pgdata"));
            let shop = hosts.manage("cluster show shop")?;
            let host = shop["instances"][0]["host"].as_str().context("a host")?;
            let shop = hosts.path(&format!("{host}/{instances}/shop-1"));
            for (dir, protocol, address) in
                [(&pgdata, "postgres", "10.0.0.2:5432"), (&shop, "mysql", "10.0.0.2:3306")]
            {
                let file = dir.join("server.crt");
                let old = std::fs::read_to_string(&file)?;
                std::fs::write(&file, "damaged")?;
                eventually(|| {
                    let mut connect = hosts.client("openssl");
                    let shown = run(connect.args(["s_client", "-starttls", protocol, address]))?;
                    let new = std::fs::read_to_string(&file)?;
                    ensure!(
                        new != old && shown.contains(&new),
                        "{protocol} has its old certificate"
                    );
                    Ok(())
                })?;
            }
            mariadb()?;
            ensure!(hosts.psql(&writer, "select pg_postmaster_start_time()")? == started);

            let mut request = Command::new("openssl");
            request.args(["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj"]);
            request.args([&format!("/CN={WRITER}"), "-keyout", "own.key", "-out", "own.crt"]);
            run(request.current_dir(&pgdata))?;
            run(Command::new("chown")
                .args(["--reference=server.key", "own.key", "own.crt"])
                .current_dir(&pgdata))?;
            std::fs::copy(pgdata.join("own.crt"), hosts.path("ca.crt"))?;
            hosts.manage(
                "cluster modify main --set ssl_cert_file=own.crt --set ssl_key_file=own.key",
            )?;
            eventually(|| hosts.psql(&writer, "select"))?;
            hosts.manage("cluster reboot main main-1")?;
            hosts.psql(&writer, "select").map(drop)
        })
    }
}
