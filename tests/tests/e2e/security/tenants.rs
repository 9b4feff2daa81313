//! Clusters on one host whose agent runs as root: none gets at another's identity, TLS key or parameters.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tests::Namespaces;
use tests::cluster::systemd::eventually;
use tests::cluster::{open_to_everyone, sixfold_binary};
use tests::tools::pg_bin;

use crate::upgrade::Release;

const ADDRESS: &str = "10.0.0.1";
const NODES: [&str; 6] = ["a1", "a2", "b1", "b2", "c1", "c2"];
const PASSWORD: &str = "correct-horse";
const SECRET: &str = "only-for-its-cluster";
/// The ports of the clusters.
const SHOP: u16 = 6000;
const SHOP_EU: u16 = 6100;
const THIRD: u16 = 6200;

/// Its standard output, if it succeeds.
fn run(command: &mut Command) -> Result<String> {
    let output = command.output()?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// The processes end with the network, before their files go.
struct Host {
    network: Namespaces,
    dir: tempfile::TempDir,
}

impl Host {
    /// Runs a test beside a control plane and six nodes. It starts the agent itself.
    fn test(test: impl FnOnce(&Host) -> Result<()>) -> Result<()> {
        let Some(network) = Namespaces::new(&[("host", ADDRESS)]) else { return Ok(()) };
        if !tests::installed::program("openssl") || !tests::installed::program("make-ssl-cert") {
            return Ok(());
        }
        let host =
            Host { network, dir: tempfile::Builder::new().prefix("sixfold-e2e-").tempdir()? };
        open_to_everyone(host.dir.path())?;
        let outcome = host.start_storage().and_then(|()| test(&host));
        let mut tail = Command::new("sh");
        tail.args(["-c", "tail -n 12 agent.log agent/log/* | cut -c -300"])
            .current_dir(host.dir.path());
        outcome.with_context(|| run(&mut tail).unwrap_or_default())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn command(&self, program: impl AsRef<Path>, words: &str) -> Command {
        let mut command = self.network.command("host", program.as_ref());
        command.env("SIXFOLD_LOG_FILE_SIZE", "4MB").env_remove("SIXFOLD_SHIM");
        command.current_dir(self.dir.path()).args(words.split_whitespace());
        command
    }

    fn launch(&self, program: &Path, name: &str, words: &str) -> Result<Child> {
        let log =
            File::options().create(true).append(true).open(self.path(&format!("{name}.log")))?;
        Ok(self.command(program, words).stdout(log.try_clone()?).stderr(log).spawn()?)
    }

    fn start_storage(&self) -> Result<()> {
        let (program, nodes) =
            (sixfold_binary(), NODES.map(|name| format!("node/{name}")).join(" "));
        run(&mut self.command(&program, &format!("cert init control {nodes} --dir tls")))?;
        // As `sixfold init` leaves it.
        fs::set_permissions(self.path("tls"), Permissions::from_mode(0o711))?;
        fs::write(self.path("password"), PASSWORD)?;
        self.launch(
            &program,
            "control",
            &format!("control --listen {ADDRESS}:7300 --dir control --tls tls/control"),
        )?;
        for (name, port) in NODES.into_iter().zip(7401..) {
            let own =
                format!("--name {name} --az {} --dir {name} --tls tls/node-{name}", &name[..1]);
            self.launch(
                &program,
                name,
                &format!("node {own} --listen {ADDRESS}:{port} --control {ADDRESS}:7300"),
            )?;
        }
        self.wait_for_list("node list", "nodes", NODES.len())
    }

    fn start_agent(&self, program: &Path) -> Result<Child> {
        let options = format!(
            "--addresses {ADDRESS} --control {ADDRESS}:7300 --dir agent --ca tls --tls tls/admin"
        );
        let agent =
            self.launch(program, "agent", &format!("agent --name host --az a {options}"))?;
        self.wait_for_list("cluster hosts", "hosts", 1).map(|()| agent)
    }

    fn wait_for_list(&self, words: &str, field: &str, length: usize) -> Result<()> {
        eventually(|| {
            let listed = self.manage(words)?;
            ensure!(listed[field].as_array().map(Vec::len) == Some(length), "{listed}");
            Ok(())
        })
    }

    fn manage(&self, words: &str) -> Result<Value> {
        let words = format!("{words} --json --control {ADDRESS}:7300 --tls tls/admin");
        Ok(serde_json::from_str(&run(&mut self.command(sixfold_binary(), &words))?)?)
    }

    /// Creates a cluster without an instance. Returns its user's id.
    fn create(&self, name: &str, port: u16, options: &str) -> Result<u64> {
        let words = format!(
            "cluster create {name} --port {port} --instances 0 --password-file password {options}"
        );
        self.manage(&words)?["os_user_id"].as_u64().context("its user")
    }

    fn sql(&self, port: u16, sql: &str) -> Result<String> {
        let url = format!("postgresql://postgres:{PASSWORD}@{ADDRESS}:{port}/postgres");
        run(self.command(pg_bin().join("psql"), "-XqAtc").args([sql, &url]))
    }

    /// Writes `NAME.crt`, and a `NAME.key` that belongs to `root:ssl-cert`. Returns their path without the ending.
    fn make_certificate(&self, name: &str) -> Result<String> {
        let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=own";
        run(&mut self.command("openssl", &format!("{request} -keyout new.key -out new.crt")))?;
        run(&mut self.command("chgrp", "ssl-cert new.key"))?;
        for (ending, mode) in [("crt", 0o644), ("key", 0o640)] {
            let new = self.path(&format!("new.{ending}"));
            fs::set_permissions(&new, Permissions::from_mode(mode))?;
            fs::rename(new, self.path(&format!("{name}.{ending}")))?;
        }
        Ok(self.path(name).display().to_string())
    }

    /// Waits until a cluster presents `NAME.crt`.
    fn presents(&self, protocol: &str, port: u16, name: &str) -> Result<()> {
        let own = fs::read_to_string(self.path(&format!("{name}.crt")))?;
        eventually(|| {
            let shown = run(&mut self
                .command("openssl", &format!("s_client -starttls {protocol} {ADDRESS}:{port}")))?;
            ensure!(shown.contains(&own), "the server at port {port} does not present {name}.crt");
            Ok(())
        })
    }

    /// The files at and below these paths that a cluster's superuser can read. Most of a data directory is not tried.
    fn readable(&self, port: u16, paths: &str) -> Result<String> {
        let paths = paths.replace(' ', " $PWD/");
        let mut find = Command::new("sh");
        find.args(["-c", &format!("find $PWD/{paths} -type f -not -path '*/eu-db/*/*/*'")]);
        let found = run(find.current_dir(self.dir.path()))?;
        let function =
            "create function pg_temp.opens(path text) returns boolean language plpgsql as $$
            begin perform pg_read_binary_file(path, 0, 1, true); return true;
            exception when insufficient_privilege then return false; end $$";
        let query = format!(
            "select path from string_to_table('{found}', E'\\n') path where pg_temp.opens(path)"
        );
        self.sql(port, &format!("{function}; {query}"))
    }

    /// The command line and the status of each living process of this user.
    fn processes(user: u64) -> Vec<(String, String)> {
        let all = fs::read_dir("/proc").into_iter().flatten().flatten();
        let own =
            all.filter(|entry| entry.metadata().is_ok_and(|found| u64::from(found.uid()) == user));
        let read = |dir: &Path, name| fs::read_to_string(dir.join(name)).unwrap_or_default();
        own.map(|entry| (read(&entry.path(), "cmdline"), read(&entry.path(), "status")))
            .filter(|(line, _)| !line.is_empty())
            .collect()
    }

    /// A cluster's daemon and server have no parameter on their command lines, and no group but their own.
    fn check_processes(user: u64) -> Result<()> {
        let processes = Host::processes(user);
        ensure!(processes.len() >= 2, "user {user} has {processes:?}");
        for (line, status) in processes {
            ensure!(!line.contains(SECRET), "a parameter shows in {line:?}");
            let mut groups = status
                .lines()
                .filter_map(|line| line.strip_prefix("Groups:"))
                .flat_map(str::split_whitespace);
            ensure!(groups.all(|group| group == user.to_string()), "{line:?} is in another group");
        }
        Ok(())
    }

    /// Creates `shop` with the instance `eu-db`, and with a certificate and a secret of its own.
    fn create_shop(&self) -> Result<u64> {
        let own = self.make_certificate("shop")?;
        let files = format!("--set ssl_cert_file={own}.crt --set ssl_key_file={own}.key");
        let user = self.create(
            "shop",
            SHOP,
            &format!("{files} --set shared_buffers=16MB --set app.key={SECRET}\"\\#"),
        )?;
        self.manage("cluster add-instance shop eu-db")?;
        Ok(user)
    }

    fn check_shop_is_apart(&self, user: u64) -> Result<()> {
        let private =
            "shop.key tls/instance-shop?eu-db agent/instances/eu-db* agent/log agent/started";
        let readable = self.readable(SHOP_EU, private)?;
        ensure!(readable.is_empty(), "shop-eu can read {readable}");
        ensure!(self.sql(SHOP, "show app.key")? == format!("{SECRET}\"\\#"));
        self.presents("postgres", SHOP, "shop")?;
        Host::check_processes(user)
    }
}

/// Root works in the directory of `shop-eu`, whose user can put links there. That cluster is rebooted.
fn check_links_are_not_followed(host: &Host) -> Result<()> {
    let shell = |script: &str| {
        host.sql(SHOP_EU, &format!("copy (select where false) to program '{script}'"))
    };
    let key = host.path("shop.key");
    let before = fs::read(&key)?;
    shell(&format!(
        "rm ../libsixfold_shim.so && ln -s {} ../libsixfold_shim.so.new",
        key.display()
    ))?;
    host.manage("cluster reboot shop-eu db")?;
    ensure!(
        key.metadata()?.uid() == 0 && fs::read(&key)? == before,
        "root has followed a link to the key"
    );

    // The agent finds a server's port and socket in this file, which belongs to the server's user.
    let lock = |name: &str| host.path(&format!("agent/instances/{name}/pgdata/postmaster.pid"));
    let (own, other) = (fs::read_to_string(lock("db"))?, fs::read_to_string(lock("eu-db"))?);
    let mut lines = Vec::from_iter(own.split_inclusive('\n'));
    lines.splice(3..5, other.split_inclusive('\n').skip(3).take(2));
    fs::write(lock("db"), lines.concat())?;
    fs::write(host.path("other-password"), "other")?;
    host.manage("cluster modify shop-eu --password-file other-password --no-wait")?;
    eventually(|| {
        let is_refused =
            fs::read_to_string(host.path("agent.log"))?.contains("cannot set up the master user");
        (is_refused || host.sql(SHOP, "select").is_err())
            .then_some(())
            .context("the agent has not tried")
    })?;
    host.sql(SHOP, "select")
        .map(drop)
        .context("the agent has set the password in the other cluster")
}

fn check_mariadb(host: &Host) -> Result<()> {
    let own = host.make_certificate("third")?;
    let options =
        format!("--set ssl_cert={own}.crt --set ssl_key={own}.key --set report_user={SECRET}\"\\#");
    let user = host.create(
        "third",
        THIRD,
        &format!("--engine mysql --user app --set innodb_buffer_pool_size=8M {options}"),
    )?;
    host.manage("cluster add-instance third")?;
    let mut client =
        host.command("mariadb", &format!("-h {ADDRESS} -P {THIRD} -u app --skip-ssl -Nre"));
    ensure!(
        run(client.arg("select @@report_user").env("MYSQL_PWD", PASSWORD))?
            == format!("{SECRET}\"\\#")
    );
    Host::check_processes(user)?;
    host.presents("mysql", THIRD, "third")?;
    host.make_certificate("third")?;
    host.presents("mysql", THIRD, "third")
}

#[test]
fn clusters_whose_names_join_alike_read_neither_keys_nor_parameters_of_each_other() -> Result<()> {
    Host::test(|host| {
        host.start_agent(&sixfold_binary())?;
        let shop = host.create_shop()?;
        host.create("shop-eu", SHOP_EU, "--set shared_buffers=16MB")?;
        host.manage("cluster add-instance shop-eu db")?;
        host.check_shop_is_apart(shop)?;

        // A renewed key, and one that a changed parameter names, need no reboot.
        host.make_certificate("shop")?;
        host.presents("postgres", SHOP, "shop")?;
        let own = host.make_certificate("own")?;
        host.manage(&format!(
            "cluster modify shop-eu --set ssl_cert_file={own}.crt --set ssl_key_file={own}.key"
        ))?;
        host.presents("postgres", SHOP_EU, "own")?;

        // A superuser cannot ask for a key, which it would get at the next start.
        host.sql(SHOP_EU, "alter system set ssl = off")?;
        host.sql(
            SHOP_EU,
            &format!("alter system set ssl_key_file = '{}'", host.path("shop.key").display()),
        )?;
        check_links_are_not_followed(host)?;
        let copies = host.readable(SHOP_EU, "agent/instances/db.keys")?;
        ensure!(copies.ends_with("own.key") && copies.lines().count() == 1, "{copies}");

        host.manage("cluster delete shop-eu --yes")?;
        ensure!(host.path("tls/instance-shop+eu-db/tls.key").exists());
        ensure!(
            !host.path("tls/instance-shop-eu+db").exists()
                && !host.path("agent/instances/db.keys").exists()
        );
        if tests::installed::mariadb() { check_mariadb(host) } else { Ok(()) }
    })
}

#[test]
#[ignore = "needs the release's binaries: make test-upgrade"]
fn with_release_0_3_clashing_identities_come_apart_and_keys_of_the_group_keep_working() -> Result<()>
{
    let Ok(release) = Release::V0_3.binaries() else { return Ok(()) };
    Host::test(|host| {
        let mut agent = host.start_agent(&release.join("sixfold"))?;
        let shop = host.create_shop()?;
        let third = host.create("third", THIRD, "--set shared_buffers=16MB")?;
        host.manage("cluster add-instance third")?;
        let own = host.make_certificate("third")?;
        host.sql(THIRD, &format!("alter system set ssl_cert_file = '{own}.crt'"))?;
        host.sql(THIRD, &format!("alter system set ssl_key_file = '{own}.key'"))?;

        let (shared, started) =
            (host.path("tls/instance-shop-eu-db"), "select pg_postmaster_start_time()");
        let owner = || anyhow::Ok(u64::from(shared.join("tls.key").metadata()?.uid()));
        let (exposed, before) = (fs::read(shared.join("tls.key"))?, host.sql(SHOP, started)?);
        let shop_eu = host.create("shop-eu", SHOP_EU, "--set shared_buffers=16MB")?;
        host.manage("cluster add-instance shop-eu db --no-wait")?;
        eventually(|| (owner()? == shop_eu).then_some(()).context("the names do not clash"))?;
        agent.kill().and_then(|()| agent.wait())?;

        // The release's daemon goes on, with a new key in the directory that it watches.
        host.start_agent(&sixfold_binary())?;
        eventually(|| host.sql(SHOP_EU, "select"))?;
        ensure!(owner()? == shop && fs::read(shared.join("tls.key"))? != exposed);
        host.sql(SHOP, "create table t as select 7 n")?;
        ensure!(host.sql(SHOP, started)? == before, "shop was restarted");

        host.manage("cluster reboot shop eu-db")?;
        ensure!(!shared.exists() && host.sql(SHOP, "select n from t")? == "7");
        host.check_shop_is_apart(shop)?;
        // The first start finds what ALTER SYSTEM names, and the second keeps it.
        for _ in 0..2 {
            host.manage("cluster reboot third third-1")?;
            host.presents("postgres", THIRD, "third")?;
        }
        Host::check_processes(third)
    })
}
