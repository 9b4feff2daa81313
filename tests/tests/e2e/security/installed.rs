//! The certificates of an `init` installation: automatic renewal, and `sixfold cert rotate-ca`.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use postgres::NoTls;
use serde_json::Value;
use tests::cluster::{PATIENCE, open_to_everyone, sixfold_binary};
use tests::{Ledger, Namespaces};
use tls::{Authority, Certificate, Credentials, Signer};

use super::{agent, eventually};

const HOSTS: [(&str, &str); 5] = [
    ("host1", "10.0.0.1"),
    ("host2", "10.0.0.2"),
    ("host3", "10.0.0.3"),
    ("host4", "10.0.0.4"),
    ("clients", "10.0.0.9"),
];
const FIRST: [&str; 3] = ["host1", "host2", "host3"];
/// The directories of Sixfold's CA and of etcd's, below a host's root.
const CAS: [&str; 2] = ["etc/sixfold-tls", "etc/sixfold-tls/etcd"];
const JOIN_FILE: &str = "etc/sixfold/join.json";

/// Hosts in network namespaces. A command runs in its host's root directory.
struct Installation {
    network: Namespaces,
    dir: tempfile::TempDir,
}

impl Installation {
    /// Runs a test on three hosts that are set up but not started.
    fn test(test: impl FnOnce(&Installation) -> Result<()>) -> Result<()> {
        if !tests::installed::program("etcd") {
            return Ok(());
        }
        let Some(network) = Namespaces::new(&HOSTS) else { return Ok(()) };
        let dir = tempfile::Builder::new().prefix("sixfold-e2e-").tempdir()?;
        open_to_everyone(dir.path())?;
        for (host, _) in HOSTS {
            fs::create_dir(dir.path().join(host))?;
            open_to_everyone(&dir.path().join(host))?;
        }
        let site = Installation { network, dir };
        site.run("host1", "init --hosts 10.0.0.1,10.0.0.2,10.0.0.3 --root . --no-start")?;
        for host in ["host2", "host3"] {
            site.run(host, &format!("join ../host1/{JOIN_FILE} --root . --no-start"))?;
        }
        test(&site).with_context(|| site.logs())
    }

    fn path(&self, host: &str, path: &str) -> PathBuf {
        self.dir.path().join(host).join(path)
    }

    fn logs(&self) -> String {
        let script =
            "tail -n 8 host?/var/log/sixfold/*.log host?/var/lib/sixfold/agent/log/* | cut -c -300";
        let output = Command::new("sh").args(["-c", script]).current_dir(self.dir.path()).output();
        String::from_utf8_lossy(&output.map(|output| output.stdout).unwrap_or_default()).into()
    }

    fn command(&self, host: &str, words: &str) -> Command {
        let mut command = self.network.command(host, sixfold_binary());
        command.args(words.split(' ')).current_dir(self.path(host, ""));
        command.env("SIXFOLD_LOG_FILE_SIZE", "4MB").stdin(Stdio::null());
        command
    }

    fn run(&self, host: &str, words: &str) -> Result<String> {
        let output = self.command(host, words).output()?;
        ensure!(output.status.success(), "{words}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    }

    fn refuses(&self, host: &str, words: &str, reason: &str) -> Result<()> {
        let error = self.run(host, words).err().with_context(|| format!("{words} succeeded"))?;
        ensure!(error.to_string().contains(reason), "{error}");
        Ok(())
    }

    fn manage(&self, words: &str) -> Result<Value> {
        let words = format!("{words} --json --config etc/sixfold/agent.toml");
        Ok(serde_json::from_str(&self.run("host1", &words)?)?)
    }

    /// The supervisor ends with the host's namespace.
    fn boot(&self, host: &str, environment: &[(&str, PathBuf)]) -> Result<Child> {
        let mut command = self.command(host, "services run --root .");
        command.envs(environment.iter().cloned());
        Ok(command.stderr(File::create(self.path(host, "services.log"))?).spawn()?)
    }

    fn boot_all(&self) -> Result<()> {
        FIRST.into_iter().try_for_each(|host| self.boot(host, &[]).map(drop))
    }

    /// Makes all certificates of the first hosts expire, by the real clock, which is the only one that etcd follows.
    fn expire(&self) -> Result<()> {
        for (host, ca) in FIRST.into_iter().flat_map(|host| CAS.map(|ca| (host, ca))) {
            self.run(host, &format!("cert renew --valid-for 1s --dir {ca}"))?;
        }
        let last = self.path("host3", CAS[1]);
        eventually("the certificates have expired", || {
            let all = Authority::open(&last)?.identities()?;
            Ok(all.iter().all(|one| one.certificate.remaining().is_none()))
        })
    }

    /// Creates a cluster once the hosts are up, and returns how to connect to it.
    fn create_cluster(&self) -> Result<postgres::Config> {
        eventually("all nodes and agents have registered", || {
            let control = Credentials::load(&self.path("host1", "etc/sixfold-tls/admin-host1"))?;
            let control = registry::Client::with_credentials(
                "10.0.0.1:7300,10.0.0.2:7300,10.0.0.3:7300",
                Some(control),
            );
            self.network.on("clients", || {
                Ok(control.topology()?.nodes.len() == 6 && control.hosts()?.len() == 3)
            })?
        })?;
        let main = self.manage("cluster create main --instances 2 --set shared_buffers=32MB")?;
        let password = main["password"].as_str().context("a password")?;
        let url = format!("postgresql://postgres:{password}@10.0.0.1,10.0.0.2,10.0.0.3/postgres");
        let config: postgres::Config = url.parse()?;
        self.network.on("clients", || Ledger::create(&mut config.connect(NoTls)?))??;
        Ok(config)
    }

    /// Runs `work` while clients write, checks that nothing acknowledged is lost, and returns their errors.
    fn under_ledger(
        &self,
        (config, first): (&postgres::Config, i32),
        work: impl FnOnce(&Ledger) -> Result<()>,
    ) -> Result<u64> {
        let ledger = self.network.on("clients", || Ledger::connecting(config, first, 2).paced())?;
        ledger.wait_for_progress(10, PATIENCE)?;
        work(&ledger)?;
        ledger.wait_for_progress(10, PATIENCE)?;
        let promises = ledger.stop();
        self.network.on("clients", || promises.verify(&mut config.connect(NoTls)?))??;
        Ok(promises.errors)
    }

    fn signers(&self, host: &str) -> Result<[Signer; 2]> {
        let [ca, etcd_ca] = CAS.map(|ca| Authority::open(&self.path(host, ca))?.signer());
        Ok([ca?, etcd_ca?])
    }

    /// Checks that every host's files and join file have the first host's CAs alone, and that its servers refuse the old.
    fn check_rotated(&self, old: &[Signer; 2]) -> Result<()> {
        let new = self.signers("host1")?;
        for (host, address) in &HOSTS[..3] {
            let plan: Value = serde_json::from_slice(&fs::read(self.path(host, JOIN_FILE))?)?;
            for (index, key, ports) in [(0, "ca", [7300, 7411]), (1, "etcd_ca", [2379, 2380])] {
                ensure!(
                    plan[key]["key"] == new[index].key_pem(),
                    "{key} in the join file of {host}"
                );
                for one in Authority::open(&self.path(host, CAS[index]))?.identities()? {
                    let trusted = Credentials::load(&one.dir)?.snapshot().trusted().to_vec();
                    ensure!(trusted == [new[index].certificate().clone()], "{one:?}");
                }
                for port in ports {
                    let address = format!("{address}:{port}").parse()?;
                    let probe = |ca| self.network.on("clients", || tls::probe(address, ca));
                    let (new, old) = (probe(&new[index])??, probe(&old[index])??);
                    ensure!(new.trusts && new.uses && !old.trusts && !old.uses, "{address}");
                }
            }
        }
        Ok(())
    }

    fn metric(&self, port: u16, name: &str) -> Result<u64> {
        let admin = Credentials::load(&self.path("host1", "etc/sixfold-tls/admin-host1"))?;
        let text = self.network.on("clients", || {
            let url = format!("http://10.0.0.1:{port}/metrics");
            agent(Some(&admin)).get(url).call()?.body_mut().read_to_string()
        })??;
        let line = text.lines().find(|line| line.starts_with(&format!("sixfold_{name}{{")));
        Ok(line.and_then(|line| line.rsplit(' ').next()).context("no such metric")?.parse()?)
    }

    fn certificate(&self, host: &str, identity: &str) -> Result<Certificate> {
        let file = self.path(host, CAS[0]).join(identity).join("tls.crt");
        Ok(Certificate::read_all(&file)?.remove(0))
    }
}

const ROTATE: &str = "cert rotate-ca --dir etc/sixfold-tls";

#[test]
fn hosts_that_boot_with_expired_certificates_come_up_and_replace_both_cas_under_load() -> Result<()>
{
    Installation::test(|site| {
        site.expire()?;
        site.run("host1", "cert issue operator/guest --valid-for 1s --dir etc/sixfold-tls")?;
        let mut plan: Value = serde_json::from_slice(&fs::read(site.path("host1", JOIN_FILE))?)?;
        plan["of_a_later_release"] = true.into();
        for path in [site.path("host1", JOIN_FILE), site.path("host4", "old.json")] {
            fs::write(path, plan.to_string())?;
        }
        site.boot_all()?;
        let (config, old) = (site.create_cluster()?, site.signers("host1")?);
        site.refuses("host1", "cert rotate-ca prepare --dir etc/sixfold-tls", "a different CA")?;
        site.refuses(
            "host1",
            "cert rotate-ca finish --dir etc/sixfold-tls/etcd",
            "only when it starts",
        )?;

        let errors = site.under_ledger((&config, 1), |_| site.run("host2", ROTATE).map(drop))?;
        ensure!(errors == 0, "clients saw {errors} errors");
        site.check_rotated(&old)?;
        ensure!(fs::read_to_string(site.path("host1", JOIN_FILE))?.contains("of_a_later_release"));
        let join = "join old.json --name host4 --az a --address 10.0.0.4 --root .";
        site.refuses("host4", join, "join file is out of date")?;
        ensure!(!site.path("host4", "etc").exists(), "a refused join has left files");
        // A rotation with release 0.2.0 left the hosts' own join files out of date.
        site.run("host4", "join ../host1/etc/sixfold/join.json --name host4 --az a --address 10.0.0.4 --root . --no-start")?;
        fs::copy(site.path("host4", "old.json"), site.path("host4", JOIN_FILE))?;
        site.run("host4", &format!("{join} --no-start"))?;

        site.run("host1", "cert renew --dir etc/sixfold-tls")?;
        ensure!(site.certificate("host1", "operator-guest")?.remaining().is_none());
        let doctor = site.command("host1", "doctor --config etc/sixfold/agent.toml").output()?;
        let said = String::from_utf8(doctor.stdout)?;
        ensure!(said.contains("certificates") && !said.contains("operator/guest"), "{said}");

        let etcd_client = site.certificate("host1", "etcd/etcd-control-host1")?.not_after;
        ensure!(site.metric(7300, "tls_etcd_certificate_expiry_timestamp_seconds")? == etcd_client);
        let first_end = site.metric(7310, "host_certificate_expiry_timestamp_seconds")?;
        ensure!(first_end.abs_diff(etcd_client) < PATIENCE.as_secs(), "{first_end}");
        let etcd_ca = site.signers("host1")?[1].certificate().not_after;
        ensure!(site.metric(7300, "tls_etcd_ca_expiry_timestamp_seconds")? == etcd_ca);
        ensure!(site.metric(7310, "host_ca_expiry_timestamp_seconds")? <= etcd_ca);
        ensure!(site.metric(7310, "host_certificate_renewal_failing")? == 0);
        eventually("the rotation is over", || {
            Ok(site.metric(7310, "host_ca_rotation_under_way")? == 0)
        })?;
        Ok(())
    })
}

mod full {
    use tests::Clocks;

    use super::*;

    /// Kills a rotation as soon as it has printed `line`.
    fn kill_at(site: &Installation, host: &str, options: &str, line: &str) -> Result<()> {
        let mut command = site.command(host, &format!("{ROTATE}{options}"));
        let mut child = command.stderr(Stdio::piped()).spawn()?;
        let mut said = Vec::new();
        let lines = BufReader::new(child.stderr.take().context("piped")?).lines();
        let mut lines = lines.map_while(Result::ok).inspect(|text| said.push(text.clone()));
        let has_come = lines.any(|text| text.contains(line));
        child.kill()?;
        child.wait()?;
        ensure!(has_come, "the rotation ended before `{line}`: {said:#?}");
        Ok(())
    }

    /// A request that needs etcd's quorum, after all its members have made new connections.
    fn restart_etcd_and_write(site: &Installation, name: &str) -> Result<()> {
        for host in FIRST {
            let pid = fs::read_to_string(site.path(host, "var/log/sixfold/etcd.pid"))?;
            tests::cluster::signal(pid.split(' ').next().context("a pid")?.parse()?, libc::SIGKILL);
        }
        eventually("etcd takes writes", || {
            site.manage(&format!("access-key create {name}")).map(|_| true)
        })
    }

    #[test]
    fn a_rotation_that_is_killed_at_each_step_is_completed_from_other_hosts() -> Result<()> {
        Installation::test(|site| {
            site.boot_all()?;
            let (config, old) = (site.create_cluster()?, site.signers("host1")?);
            let own = Authority::create(&site.path("clients", "own"), None)?.signer()?;
            let options = " --ca-cert ../clients/own/ca/tls.crt --ca-key ../clients/own/ca/tls.key";
            let errors = site.under_ledger((&config, 1), |_| {
                kill_at(site, "host3", options, "handing the new CAs to host2")?;
                for (host, line) in [
                    ("host1", "trusting the new CAs on host2"),
                    ("host3", "host2: restarting etcd"),
                    ("host2", "issuing new certificates on host2"),
                    ("host3", "while connections are replaced"),
                    ("host1", "ending the trust in the old CAs on host2"),
                    ("host2", "host3: restarting etcd"),
                    ("host3", "deleting the old keys on host2"),
                ] {
                    kill_at(site, host, "", line)?;
                }
                // On a busy machine the last kill can come too late, and another run would begin a new rotation.
                let record = fs::read(site.path("host3", "etc/sixfold-tls/rotation.json"))?;
                if serde_json::from_slice::<Value>(&record)?["step"] == "done" {
                    return Ok(());
                }
                site.run("host1", ROTATE).map(drop)
            })?;
            ensure!(errors == 0, "clients saw {errors} errors");
            site.check_rotated(&old)?;
            ensure!(site.signers("host3")?[0].key_pem() == own.key_pem());
            restart_etcd_and_write(site, "after")?;

            let join = format!(
                "join ../host3/{JOIN_FILE} --name host4 --az a --address 10.0.0.4 --root ."
            );
            ensure!(site.run("host4", &join)?.starts_with("ready"));
            site.network.cut("host4")?;
            let before = fs::read(site.path("host1", "etc/sixfold-tls/rotation.json"))?;
            site.refuses("host1", ROTATE, "sixfold host remove host4")?;
            ensure!(fs::read(site.path("host1", "etc/sixfold-tls/rotation.json"))? == before);
            Ok(())
        })
    }

    #[test]
    fn a_rotation_waits_for_other_regions_and_for_a_process_that_has_not_followed() -> Result<()> {
        Installation::test(|site| {
            let region = Signer::generate()?;
            for host in FIRST {
                Authority::open(&site.path(host, CAS[0]))?.trust(&region)?;
            }
            site.boot_all()?;
            site.create_cluster()?;
            // A damaged file keeps the router from loading any change.
            let mode = site.path("host2", "etc/sixfold-tls/router-host2/mode");
            fs::write(&mode, "nonsense")?;
            kill_at(site, "host1", "", "router-host2 at 10.0.0.2:7500 does not trust the new CA")?;
            fs::remove_file(mode)?;
            site.refuses("host1", ROTATE, "--trusted-elsewhere")?;
            site.run("host1", &format!("{ROTATE} --trusted-elsewhere"))?;
            let trusted = Authority::open(&site.path("host2", CAS[0]))?.trusted()?;
            ensure!(trusted.len() == 2 && trusted[0] == *region.certificate(), "{trusted:?}");
            // The next rotation's CA is new to the other regions, whatever the operator says.
            site.refuses("host1", &format!("{ROTATE} --trusted-elsewhere"), "BEGIN CERTIFICATE")
        })
    }

    #[test]
    fn running_hosts_outlive_their_certificates_and_etcd_is_given_a_ca_that_it_missed() -> Result<()>
    {
        Installation::test(|site| {
            site.boot_all()?;
            let config = site.create_cluster()?;
            let errors = site.under_ledger((&config, 1), |_| {
                for (host, ca) in FIRST.into_iter().flat_map(|host| CAS.map(|ca| (host, ca))) {
                    site.run(host, &format!("cert renew --valid-for 2m --dir {ca}"))?;
                }
                let last = site.certificate("host3", "etcd/etcd-host3")?;
                std::thread::sleep(last.remaining().unwrap_or_default() + Duration::from_secs(2));
                // New connections to an etcd that has not been restarted.
                for (host, address) in &HOSTS[..3] {
                    let identity = site.path(host, CAS[1]).join(format!("etcd-control-{host}"));
                    let config = ureq::Agent::config_builder().proxy(None).build();
                    let etcd = tls::http::external_agent(&identity, config)?;
                    let request = etcd.post(format!("https://{address}:2379/v3/kv/range"));
                    site.network
                        .on("clients", || request.send(r#"{"key":"AA=="}"#).map(drop))??;
                }
                Ok(())
            })?;
            ensure!(errors == 0, "clients saw {errors} errors");

            // The three steps of release 0.2.0, which restart nothing.
            let (old, new) = (site.signers("host1")?, Signer::generate()?);
            for host in FIRST {
                let authority = Authority::open(&site.path(host, CAS[1]))?;
                authority.trust(&new)?;
                authority.sign_with(&new, Duration::from_secs(3600), |_| false)?;
                authority.distrust(old[1].certificate())?;
            }
            for (host, address) in &HOSTS[..3] {
                let address = format!("{address}:2379").parse()?;
                eventually("etcd and the join file have the new CA", || {
                    let plan = fs::read_to_string(site.path(host, JOIN_FILE))?;
                    let plan: Value = serde_json::from_str(&plan)?;
                    let found = site.network.on("clients", || tls::probe(address, &new))??;
                    Ok(found.trusts && plan["etcd_ca"]["key"] == new.key_pem())
                })?;
            }
            eventually("etcd takes writes", || site.manage("access-key create after").map(|_| true))
        })
    }

    #[test]
    #[cfg_attr(not(debug_assertions), ignore = "needs a debug build: make test-suite SUITE=debug")]
    fn doctor_hears_of_a_name_servers_panic_through_its_host() -> Result<()> {
        Installation::test(|site| {
            for host in FIRST {
                site.boot(host, &[("SIXFOLD_TEST_PANICS", site.path(host, ""))])?;
            }
            site.create_cluster()?;
            site.run("host1", "dns enable db.test --root .")?;
            fs::write(site.path("host2", "dns-names"), "")?;
            eventually("doctor names the job", || {
                let doctor =
                    site.command("host1", "doctor --config etc/sixfold/agent.toml").output()?;
                Ok(String::from_utf8(doctor.stdout)?.contains("dns on host2: an internal error"))
            })
        })
    }

    #[test]
    fn writes_resume_when_the_clock_jumps_ahead_and_back() -> Result<()> {
        const DAY: i64 = 24 * 60 * 60;
        let Some(clocks) = Clocks::new()? else { return Ok(()) };
        Installation::test(|site| {
            for host in FIRST {
                site.boot(host, &clocks.environment("all")?)?;
            }
            let config = site.create_cluster()?;
            site.under_ledger((&config, 1), |ledger| {
                for days in [400, -400, 0] {
                    let before = site.certificate("host3", "node-host3-1")?;
                    clocks.set("all", days * DAY)?;
                    eventually("the certificates are renewed", || {
                        Ok(days == 0 || site.certificate("host3", "node-host3-1")? != before)
                    })?;
                    std::thread::sleep(Duration::from_secs(3));
                    ledger.wait_for_progress(50, PATIENCE)?;
                }
                Ok(())
            })?;
            restart_etcd_and_write(site, "after")
        })
    }
}
