//! Three hosts that were set up with `init` and `join`, with a running cluster and a stopped one.
//!
//! The archive has their configuration, certificates, etcd members and storage nodes, without logs and caches. From 0.3.0 on
//! they also serve a domain.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tests::cluster::open_to_everyone;
use tests::tools::pg_bin;
use tests::{Clocks, Namespaces};

use super::super::outputs::{Lines, note, note_metrics};
use super::super::{Build, Release, list, run};
use super::{Fixture, Opening};
use crate::mysql::harness::eventually;

pub(super) const FIXTURE: Fixture = Fixture {
    name: "installation",
    since: Release::V0_2,
    can_run: |_| tests::installed::program("etcd") && network().is_some(),
    write,
    left_out: &[
        "var/log",
        "agent/instances",
        "agent/log",
        "sixfold-tls/instance-*",
        "sixfold-tls/router-*",
    ],
    relocate,
    open,
};

const HOSTS: [(&str, &str); 3] =
    [("host1", "10.0.0.1"), ("host2", "10.0.0.2"), ("host3", "10.0.0.3")];
/// Has the directory in which the hosts were set up.
const ORIGIN_FILE: &str = "origin";
const PASSWORD: &str = "fixture-password";
/// The certificates are valid from a year before the fixture was written for as long as their CA, which is ten years.
const BACKDATED_SECONDS: i64 = 365 * 24 * 60 * 60;
const VALID_FOR: &str = "--valid-for=3640d";

/// The host service's routes. Those that change something get a body that is not JSON, or are left out if they take none.
const HOST_ROUTES: [&str; 11] = [
    "GET /host",
    "GET /host/certificates",
    "GET /host/checkup",
    "GET /host/domain",
    "GET /host/secrets",
    "GET /host/servers",
    "POST /host/certificates/rotation",
    "POST /host/domain",
    "POST /host/restart",
    "POST /host/secrets",
    "POST /host/secrets/task",
];
const HOST_ROUTES_0_4: [&str; 3] =
    ["GET /host/domain/ca", "GET /host/jobs", "POST /host/domain/ca"];

fn network() -> Option<Namespaces> {
    Namespaces::new(&HOSTS)
}

/// Every process is killed when this is dropped.
struct Installation<'a> {
    build: &'a Build,
    /// The release that sets it up.
    release: Release,
    dir: &'a Path,
    network: Namespaces,
}

impl<'a> Installation<'a> {
    fn new(build: &'a Build, release: Release, dir: &'a Path) -> Result<Installation<'a>> {
        Ok(Installation { build, release, dir, network: network().context("network namespaces")? })
    }

    fn command(&self, host: &str, words: &str) -> Command {
        let mut command = self.network.command(host, &self.build.0);
        command.env_remove("SIXFOLD_SHIM").env("SIXFOLD_LOG_FILE_SIZE", "4MB");
        command.args(words.split(' ')).current_dir(self.dir);
        command
    }

    fn manage(&self, words: &str) -> Result<Value> {
        let words = format!("{words} --json --config host1/etc/sixfold/agent.toml");
        Ok(serde_json::from_str(&run(&mut self.command("host1", &words))?)?)
    }

    fn start(&self) -> Result<()> {
        for (host, _) in HOSTS {
            let mut services = self.command(host, &format!("services run --root {host}"));
            services.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        }
        eventually(|| {
            let (nodes, hosts) = (self.manage("node list")?, self.manage("cluster hosts")?);
            let up = list(&nodes["nodes"]).iter().filter(|node| node["state"] == "up");
            ensure!(up.count() == 6 && list(&hosts["hosts"]).len() == 3, "{nodes} {hosts}");
            Ok(())
        })
    }

    /// Runs SQL through a cluster's writer endpoint on the last host.
    fn sql(&self, port: u16, sql: &str) -> Result<String> {
        let url = format!("postgresql://postgres:{PASSWORD}@10.0.0.3:{port}/postgres");
        let mut psql = self.network.command("host1", pg_bin().join("psql"));
        Ok(run(psql.args(["-XqAtc", sql, &url]))?.trim().to_owned())
    }

    fn logs(&self) -> String {
        let script = "tail -n 6 host?/var/log/sixfold/*.log host?/var/lib/sixfold/agent/log/*";
        let output = Command::new("sh").args(["-c", script]).current_dir(self.dir).output();
        output
            .map(|output| String::from_utf8_lossy(&output.stdout).into_owned())
            .unwrap_or_default()
    }

    fn set_up(&self) -> Result<()> {
        let clocks = Clocks::new()?.context("libfaketime")?;
        clocks.set("setup", -BACKDATED_SECONDS)?;
        for (host, _) in HOSTS {
            let set_up = match host {
                "host1" if self.release >= Release::V0_3 => {
                    "init --hosts 10.0.0.1,10.0.0.2,10.0.0.3 --domain db.example.com"
                }
                "host1" => "init --hosts 10.0.0.1,10.0.0.2,10.0.0.3",
                _ => "join host1/etc/sixfold/join.json",
            };
            for words in [
                format!("{set_up} --no-start --root {host}"),
                format!("cert renew {VALID_FOR} --dir {host}/etc/sixfold-tls"),
                format!("cert renew {VALID_FOR} --dir {host}/etc/sixfold-tls/etcd"),
            ] {
                run(self.command(host, &words).envs(clocks.environment("setup")?))?;
            }
        }
        Ok(())
    }

    fn fill(&self) -> Result<()> {
        self.set_up()?;
        self.start()?;
        std::fs::write(self.dir.join("password"), PASSWORD)?;
        let options = "--password-file password --set shared_buffers=16MB";
        self.manage(&format!(
            "cluster create main --engine-version 15 --instances 2 --set work_mem=7MB {options}"
        ))?;
        self.sql(5432, "create table t as select generate_series(1, 1000) n")?;
        self.manage("volume clone main archive")?;
        self.manage(&format!("cluster create archive --existing-volume --port 6000 {options}"))?;
        self.manage("cluster stop archive")?;
        self.manage("access-key create terraform")?;
        self.sql(5432, "insert into t select generate_series(1001, 2000)").map(drop)
    }

    fn check(&self) -> Result<()> {
        self.start()?;
        let summary = "select count(*), sum(n), current_setting('work_mem') from t";
        let found = eventually(|| self.sql(5432, summary))?;
        ensure!(found == "2000|2001000|7MB", "cluster main has {found}");
        eventually(|| self.sql(5432, "delete from t where n = 1"))?;
        eventually(|| {
            let main = self.manage("cluster show main")?;
            let available =
                list(&main["instances"]).iter().filter(|one| one["state"] == "available");
            ensure!(available.count() == 2, "{main:#}");
            Ok(())
        })?;
        ensure!(self.manage("cluster show archive")?["state"] == "stopped");
        self.manage("cluster start archive")?;
        let found = eventually(|| self.sql(6000, summary))?;
        // From 0.3.0 on, a clone has its source's parameters.
        let work_mem = if self.release == Release::V0_2 { "4MB" } else { "7MB" };
        ensure!(found == format!("1000|500500|{work_mem}"), "cluster archive has {found}");
        ensure!(self.manage("access-key list")?["access_keys"][0]["name"] == "terraform");
        if self.release >= Release::V0_3 && *self.build == Build::current() {
            self.replace_client_ca()?;
        }
        Ok(())
    }

    /// Replaces the CA for clients, which in 0.3.0 can sign for addresses. Clients that follow the steps always connect.
    fn replace_client_ca(&self) -> Result<()> {
        let fetch = |file: &str| {
            let printed = run(&mut self.command("host3", "dns ca --root host3"))?;
            anyhow::Ok(std::fs::write(self.dir.join(file), printed)?)
        };
        let step = |host: &str, step: &str| {
            run(&mut self.command(host, &format!("dns rotate-ca {step} --root {host}")))
        };
        let connects = |file: &str| {
            let target = format!(
                "host=main.cluster.db.example.com hostaddr=10.0.0.3 user=postgres password={PASSWORD}"
            );
            let mut psql = self.network.command("host1", pg_bin().join("psql"));
            psql.args([
                "-Xc",
                "select",
                &format!("{target} sslmode=verify-full sslrootcert={file}"),
            ]);
            run(psql.current_dir(self.dir)).map(drop)
        };
        let doctor = || {
            let output =
                self.command("host1", "doctor --config host1/etc/sixfold/agent.toml").output()?;
            anyhow::Ok(String::from_utf8(output.stdout)?)
        };
        let started = self.sql(5432, "select pg_postmaster_start_time()")?;
        fetch("old.crt")?;
        let warns = doctor()?.contains("can sign for any IP address");
        ensure!(warns == (self.release == Release::V0_3));
        ensure!(step("host1", "switch").is_err());
        step("host1", "prepare")?;
        fetch("both.crt")?;
        ensure!(step("host2", "finish").is_err() && doctor()?.contains("rotate-ca switch"));
        connects("old.crt").and(connects("both.crt"))?;
        step("host2", "switch")?;
        connects("both.crt")?;
        ensure!(connects("old.crt").is_err(), "the old CA still signs");
        step("host3", "finish")?;
        fetch("new.crt")?;
        connects("new.crt")?;
        let said = doctor()?;
        ensure!(!said.contains("CA for clients"), "{said}");
        ensure!(self.sql(5432, "select pg_postmaster_start_time()")? == started);
        Ok(())
    }

    /// Asks a service of the first host, as its administrator. Returns the status and the body.
    fn request(&self, port: u16, route: &str) -> Result<(u16, String)> {
        let credentials =
            tls::Credentials::load(&self.dir.join("host1/etc/sixfold-tls/admin-host1"))?;
        let agent = crate::security::agent(Some(&credentials));
        let (method, path) = route.split_once(' ').context("a method and a path")?;
        let url = format!("http://10.0.0.1:{port}{path}");
        self.network.on("host1", || {
            let mut response = match method {
                "GET" => agent.get(url).call()?,
                _ => agent.post(url).content_type("application/json").send("[")?,
            };
            Ok((response.status().as_u16(), response.body_mut().read_to_string()?))
        })?
    }

    fn tour(&self) -> Result<Lines> {
        let mut seen = Lines::new();
        for command in ["cluster show main", "cluster hosts"] {
            note(&mut seen, command, "", &self.manage(command)?);
        }
        if self.release == Release::V0_2 {
            return Ok(seen);
        }
        let added = HOST_ROUTES_0_4.into_iter().filter(|_| self.release >= Release::V0_4);
        for route in HOST_ROUTES.into_iter().chain(added) {
            seen.insert(format!("{route} {}", self.request(7310, route)?.0));
        }
        for (service, port) in [("control", 7300), ("host", 7310), ("dns", 7353)] {
            note_metrics(&mut seen, service, &self.request(port, "GET /metrics")?.1);
        }
        for command in ["host list", "upgrade --dry-run", "host drain host3", "host undrain host3"]
        {
            note(&mut seen, command, "", &eventually(|| self.manage(command))?);
        }
        Ok(seen)
    }
}

fn has_service_user() -> bool {
    run(Command::new("id").arg("sixfold")).is_ok()
}

pub(super) fn can_write(release: Release) -> bool {
    release > Release::V0_2 || !has_service_user()
}

fn write(release: Release, dir: &Path) -> Result<()> {
    ensure!(can_write(release), "0.2.0 cannot start its nodes on a machine with a user `sixfold`");
    std::fs::create_dir(dir)?;
    open_to_everyone(dir)?;
    std::fs::write(dir.join(ORIGIN_FILE), dir.to_string_lossy().as_bytes())?;
    let build = release.build()?;
    let installation = Installation::new(&build, release, dir)?;
    installation.fill().with_context(|| installation.logs())
}

fn entries(dir: PathBuf) -> Result<Vec<PathBuf>> {
    std::fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect()
}

fn relocate(dir: &Path) -> Result<()> {
    let origin = std::fs::read_to_string(dir.join(ORIGIN_FILE))?;
    for (host, _) in HOSTS {
        for file in entries(dir.join(host).join("etc/sixfold"))? {
            let text = std::fs::read_to_string(&file)?;
            std::fs::write(file, text.replace(&origin, &dir.to_string_lossy()))?;
        }
    }
    // Where that user exists, the services run as it, and `init` would have given it their files.
    if has_service_user() {
        let script = "chown -R sixfold: host?/var/lib/sixfold/[!a]* \
                      host?/etc/sixfold-tls/{admin-api,control,node,etcd/etcd}-*";
        run(Command::new("bash").args(["-c", script]).current_dir(dir))?;
    }
    Ok(())
}

fn open(&Opening { build, release, expected }: &Opening<'_>, dir: &Path) -> Result<Lines> {
    let installation = Installation::new(build, release, dir)?;
    let tour = |()| expected.map_or_else(|| Ok(Lines::new()), |_| installation.tour());
    installation.check().and_then(tour).with_context(|| installation.logs())
}
