//! Three people who must stay locked out, whatever happens to the hosts, and one who keeps her access.

use anyhow::{Context as _, Result, ensure};
use tests::cluster::installation::Installation;
use tests::cluster::systemd::{SHARED, eventually};

pub(super) const RULES: &str = r"host all intern all reject\nhost all all all scram-sha-256\n";

/// The error of a script that must fail.
pub(in crate::systemd) fn refusal(
    installation: &Installation,
    host: u8,
    script: &str,
) -> Result<String> {
    let error = installation
        .hosts
        .on(host, script)
        .err()
        .with_context(|| format!("`{script}` has succeeded"))?;
    Ok(format!("{:#}", error.root_cause()).replace(script, ""))
}

/// Creates the role `intern` and the identity `admin/leaver`, and checks that both work.
pub(super) fn hire(installation: &Installation) -> Result<()> {
    let url = installation.url(None)?;
    let script = format!(
        "psql '{url}' -c \"create role intern login password 'secret'\"
        until PGPASSWORD=secret psql -h 10.0.0.1 -U intern postgres -c 'select 1'; do sleep 1; done
        sixfold cert issue admin/leaver --out {SHARED}
        sixfold cluster list --control 10.0.0.1:7300,10.0.0.2:7300,10.0.0.3:7300 --tls {SHARED}/admin-leaver"
    );
    installation.hosts.on(1, &script).map(drop)
}

/// Gives `ann` the clusters that begin with `shop`.
pub(super) fn grant(installation: &Installation, host: u8) -> Result<()> {
    installation
        .json(
            host,
            &format!("access grant ann --level administer --clusters 'shop*' --out {SHARED}"),
        )
        .map(drop)
}

/// A command of `ann`'s, through one control host.
pub(super) fn as_ann(through: u8, words: &str) -> String {
    format!("SIXFOLD_TLS={SHARED}/user-ann sixfold {words} --control 10.0.0.{through}:7300")
}

/// Tries each of them on each of these addresses, which are the control hosts'. `host` runs the commands.
pub(super) fn check_refused(
    installation: &Installation,
    host: u8,
    addresses: [u8; 3],
) -> Result<()> {
    for at in addresses {
        for command in ["cluster modify main --set work_mem=5MB", "upgrade --dry-run"] {
            let leaver = format!(
                "timeout 60 sixfold {command} --control 10.0.0.{at}:7300 --tls {SHARED}/admin-leaver"
            );
            let said = refusal(installation, host, &leaver)?;
            ensure!(
                ["revoked", "certificate", "Certificate"].iter().any(|word| said.contains(word)),
                "{said}"
            );
        }
        let said = refusal(installation, host, &as_ann(at, "cluster stop main"))?;
        ensure!(said.contains("no access to cluster main"), "{said}");
    }
    let main = installation.json(host, "cluster show main")?;
    for instance in main["instances"].as_array().context("instances")? {
        let address = instance["address"].as_str().context("an address")?;
        let said = refusal(
            installation,
            host,
            &format!("psql 'postgresql://intern:secret@{address}/postgres' -c 'select 1'"),
        )?;
        ensure!(said.contains("pg_hba.conf rejects"), "{said}");
    }
    Ok(())
}

/// Waits until `doctor` finds nothing but what the test's machine causes: its kernel settings and its disk.
pub(in crate::systemd) fn check_doctor(installation: &Installation, host: u8) -> Result<()> {
    eventually(|| {
        let found = installation.hosts.on(host, "sixfold doctor || true")?;
        let is_known = |line: &str| {
            ["tcp_mtu_probing", " free (", "backup is off"].iter().any(|known| line.contains(known))
        };
        let mut problems = found.lines().filter(|line| {
            !["ok ", " ", "failures: 0,"].iter().any(|start| line.starts_with(start))
        });
        ensure!(
            found.contains("ok       policy")
                && problems.all(|line| line.is_empty() || is_known(line)),
            "{found}"
        );
        Ok(())
    })
}
