//! Three hosts that were set up with `init` and `join`, with a running cluster and a stopped one.
//!
//! The archive has their configuration, certificates, etcd members and storage nodes, without logs and caches. From 0.3.0 on
//! they also serve a domain.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use tests::tools::pg_bin;

use super::super::outputs::{Lines, note, note_metrics};
use super::super::{Build, Release, list, refused, run};
use super::hosts::{self, FIRST_HOSTS, Installation, PASSWORD, has_service_user};
use super::{Fixture, Opening};
use crate::mysql::harness::eventually;

pub(super) const FIXTURE: Fixture = Fixture {
    name: "installation",
    since: Release::V0_2,
    can_run: |_| hosts::can_run(),
    write,
    left_out: hosts::LEFT_OUT,
    relocate: hosts::relocate,
    open,
};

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

impl Installation<'_> {
    fn fill(&self) -> Result<()> {
        self.set_up()?;
        self.start(FIRST_HOSTS)?;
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
        self.start(FIRST_HOSTS)?;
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
        refused(step("host1", "switch"), "there is no new CA")?;
        step("host1", "prepare")?;
        fetch("both.crt")?;
        refused(step("host2", "finish"), "the old CA still signs")?;
        ensure!(doctor()?.contains("rotate-ca switch"));
        connects("old.crt").and(connects("both.crt"))?;
        step("host2", "switch")?;
        connects("both.crt")?;
        refused(connects("old.crt"), "certificate verify failed")?;
        step("host3", "finish")?;
        fetch("new.crt")?;
        connects("new.crt")?;
        let said = doctor()?;
        ensure!(!said.contains("CA for clients"), "{said}");
        ensure!(self.sql(5432, "select pg_postmaster_start_time()")? == started);
        Ok(())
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

pub(super) fn can_write(release: Release) -> bool {
    release > Release::V0_2 || !has_service_user()
}

fn write(release: Release, dir: &Path) -> Result<()> {
    ensure!(can_write(release), "0.2.0 cannot start its nodes on a machine with a user `sixfold`");
    let build = release.build()?;
    let installation = Installation::new(&build, release, dir, FIRST_HOSTS)?;
    installation.fill().with_context(|| installation.logs())
}

fn open(&Opening { build, release, expected }: &Opening<'_>, dir: &Path) -> Result<Lines> {
    let installation = Installation::new(build, release, dir, FIRST_HOSTS)?;
    let tour = |()| expected.map_or_else(|| Ok(Lines::new()), |_| installation.tour());
    installation.check().and_then(tour).with_context(|| installation.logs())
}
