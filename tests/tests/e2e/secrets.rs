//! Backup and encryption in an installation from `sixfold init`. Its three hosts and MinIO share one network namespace, on
//! loopback addresses. No service gets an `AWS_*` variable.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tests::Namespaces;
use tests::cluster::minio::Minio;
use tests::cluster::{open_to_everyone, sixfold_binary};
use tests::faults::s3_proxy::Faults;

const HOSTS: [&str; 3] = ["host1", "host2", "host3"];
const INIT: &str = "init --hosts 127.0.0.1,127.0.0.2,127.0.0.3";
const LOCATION: &str = "s3://backups/prod";
const PASSWORD: &str = "test-password";

struct Installation {
    dir: tempfile::TempDir,
}

/// Standard output and then standard error; an error if the command fails.
fn run(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    let said = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(output.status.success(), "{:?} failed: {said}", command.get_args());
    Ok(said)
}

#[track_caller]
fn says(said: &str, wanted: &str) -> Result<()> {
    ensure!(
        said.contains(wanted),
        "{}: `{wanted}` is not in: {said}",
        std::panic::Location::caller()
    );
    Ok(())
}

/// Runs a test in a namespace of its own, with MinIO's settings in the file `s3.env`.
fn with_installation(test: fn(&Installation, &Minio) -> Result<()>) -> Result<()> {
    let dir = tempfile::Builder::new().prefix("sixfold-e2e-").tempdir()?;
    open_to_everyone(dir.path())?;
    let installation = Installation { dir };
    if !tests::installed::program("etcd") || !tests::installed::minio() {
        return Ok(());
    }
    let Some(network) = Namespaces::new(&[("hosts", "10.0.0.1")]) else { return Ok(()) };
    network.on("hosts", || {
        let minio = Minio::start()?;
        minio.proxy().set_faults(Faults::ORDINARY);
        let lines =
            minio.environment().into_iter().map(|(name, value)| format!("{name}={value}\n"));
        fs::write(installation.path("s3.env"), lines.collect::<String>())?;
        fs::write(installation.path("password"), PASSWORD)?;
        test(&installation, &minio).with_context(|| installation.logs())
    })?
}

impl Installation {
    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn logs(&self) -> String {
        let script = "tail -n 4 host?/var/log/sixfold/*.log | cut -c -400";
        run(Command::new("sh").args(["-c", script]).current_dir(&self.dir)).unwrap_or_default()
    }

    fn program(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        let is_passed =
            |name: &str| ["PATH", "TMPDIR"].contains(&name) || name.starts_with("SIXFOLD_");
        command.env_clear().envs(std::env::vars().filter(|(name, _)| is_passed(name)));
        command.envs([("AWS_EC2_METADATA_DISABLED", "true"), ("SIXFOLD_LOG_FILE_SIZE", "4MB")]);
        command.current_dir(&self.dir).stdin(Stdio::null());
        command
    }

    /// A command that takes `--root`.
    fn on_root(&self, host: &str, words: &str) -> Result<String> {
        run(self.program(&sixfold_binary()).args(words.split(' ')).args(["--root", host]))
    }

    /// An operator's command, with the file that it finds by itself in /etc.
    fn command(&self, host: &str, words: &str) -> Command {
        let mut command = self.program(&sixfold_binary());
        command.args(words.split(' ')).arg(format!("--config={host}/etc/sixfold/agent.toml"));
        command
    }

    fn sixfold(&self, host: &str, words: &str) -> Result<String> {
        run(&mut self.command(host, words))
    }

    fn json(&self, words: &str) -> Result<Value> {
        let said = self.sixfold("host2", &format!("{words} --json"))?;
        Ok(serde_json::Deserializer::from_str(&said).into_iter().next().context("no output")??)
    }

    fn append(&self, host: &str, file: &str, line: &str) -> Result<()> {
        let path = self.path(host).join("etc/sixfold").join(file);
        Ok(fs::write(&path, format!("{}{line}\n", fs::read_to_string(&path)?))?)
    }

    /// Sets up the three hosts; returns what the last `join` says.
    fn set_up(&self, options: &str) -> Result<String> {
        let mut said = String::new();
        for (number, host) in (1..).zip(HOSTS) {
            let words = if number == 1 {
                format!("{INIT}{options} --address 127.0.0.1")
            } else {
                format!("join host1/etc/sixfold/join.json --address 127.0.0.{number}")
            };
            self.on_root(host, &format!("{words} --no-start"))?;
            self.append(host, "api.toml", &format!("listen = '127.0.0.1:738{number}'"))?;
            // Every connection on loopback comes from 127.0.0.1.
            let any_source = "ETCD_EXPERIMENTAL_PEER_SKIP_CLIENT_SAN_VERIFICATION=true";
            self.append(host, "etcd.env", any_source)?;
            said = self.on_root(host, &words)?;
        }
        Ok(said)
    }

    /// Creates the cluster `main` with one row; returns what the command says.
    fn create_main(&self) -> Result<String> {
        let create = "cluster create main --password-file password --set shared_buffers=16MB";
        let said = self.sixfold("host1", create)?;
        self.connect("main")?.batch_execute("create table notes as select 'first' as note")?;
        Ok(said)
    }

    fn connect(&self, cluster: &str) -> Result<postgres::Client> {
        let shown = self.json(&format!("cluster show {cluster}"))?;
        let address = shown["instances"][0]["address"].as_str().context("an instance")?;
        let url = format!("postgresql://postgres:{PASSWORD}@{address}/postgres");
        Ok(postgres::Client::connect(&url, postgres::NoTls)?)
    }

    fn notes(&self, cluster: &str) -> Result<Vec<String>> {
        let rows = self.connect(cluster)?.query("select note from notes order by 1", &[])?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    }

    /// Restores with the command line, and reads the result.
    fn restored_notes(&self, name: &str, options: &str) -> Result<Vec<String>> {
        self.sixfold("host3", &format!("restore --name {name} {options}"))?;
        let create = format!("cluster create {name} --existing-volume --set shared_buffers=16MB");
        self.sixfold("host3", &create)?;
        says(&self.sixfold("host3", &format!("cluster show {name}"))?, "user postgres")?;
        self.notes(name)
    }

    /// Commands from a machine that has only an identity's directory.
    fn check_people_elsewhere(&self) -> Result<()> {
        let elsewhere = |identity: &str, words: &str| {
            run(self.program(&sixfold_binary()).env("SIXFOLD_TLS", identity).args(words.split(' ')))
        };
        let issue = "cert issue admin/bob --out . --dir host1/etc/sixfold-tls";
        run(self.program(&sixfold_binary()).args(issue.split(' ')))?;
        says(&elsewhere("admin-bob", "cluster list")?, "main")?;
        // Release 0.4 issued identities without this file.
        let (addresses, aside) = (self.path("admin-bob/control"), self.path("control.aside"));
        std::fs::rename(&addresses, &aside)?;
        let error = elsewhere("admin-bob", "cluster list").err().context("it has succeeded")?;
        says(&format!("{error:#}"), "does not name the control hosts")?;
        std::fs::rename(&aside, &addresses)?;
        let status = elsewhere("admin-bob", "key status")?;
        says(&status, "backup of main (")?;
        ensure!(!status.contains("warning") && !status.contains("first: none"), "{status}");

        says(
            &self.on_root("host1", "access grant bob --level read")?,
            "admin/bob keeps its access",
        )?;
        self.on_root("host1", "access grant ann --level administer --clusters main*")?;
        let advice = "`sixfold volume activate main-2` (ask an administrator to run it)";
        // The hosts learn of the grant within a second.
        tests::cluster::systemd::eventually(|| elsewhere("user-ann", "cluster list").map(drop))?;
        self.connect("main")?.batch_execute("select pg_sleep(4)")?;
        says(&self.sixfold("host3", "insight main")?, "select pg_sleep(?)")?;
        for identity in ["admin-bob", "user-ann"] {
            says(&elsewhere(identity, "insight main")?, "select pg_sleep(?)")?;
        }
        for words in ["insight main", "insight main --json"] {
            let said = elsewhere("user-bob", words)?;
            ensure!(said.contains("Timeout:PgSleep") && !said.contains("pg_sleep"), "{said}");
        }
        for (words, refusal) in [
            ("insight copy", "no access to cluster copy"),
            ("insight main --instance undo-1", "has no instance"),
        ] {
            says(&elsewhere("user-ann", words).expect_err(words).to_string(), refusal)?;
        }
        says(&elsewhere("user-ann", "volume clone main main-2")?, advice)
    }

    /// A step of `tests/python/installation.py`.
    fn boto3(&self, step: &str) -> Result<String> {
        let name = format!("access-key create {}", step.replace(' ', "-"));
        let (key, tests) = (self.json(&name)?, Path::new(env!("CARGO_MANIFEST_DIR")));
        let key =
            ["id", "secret"].map(|field| key["access_key"][field].as_str().unwrap_or_default());
        let mut python = self.program(&tests.join("../target/tools/venv/bin/python"));
        python.env("HOME", self.dir.path()).arg(tests.join("python/installation.py"));
        run(python.arg("http://127.0.0.1:7381").args(key).args(step.split(' ')))
    }

    /// The one master key that opens all six nodes and every backup, and that every host has.
    fn only_key(&self) -> Result<String> {
        let status = self.json("key status")?;
        let all = |field: &str| status[field].as_array().cloned().unwrap_or_default();
        ensure!(
            all("master_keys").len() == 1 && all("nodes").len() == 6 && !all("backups").is_empty(),
            "{status:#}"
        );
        let mut opened = all("nodes").into_iter().chain(all("backups"));
        ensure!(opened.all(|data| data["master_keys"] == status["master_keys"]), "{status:#}");
        let id = status["master_keys"][0].as_str().context("an id")?;
        for host in HOSTS {
            for file in ["master.key", "join.json"] {
                let path = self.path(host).join("etc/sixfold").join(file);
                let text = fs::read_to_string(&path)?;
                ensure!(text.contains(id) && text.matches("# id").count() == 1, "{file} of {host}");
                ensure!(fs::metadata(path)?.mode() & 0o027 == 0, "{file} of {host} is not private");
            }
        }
        Ok(id.to_owned())
    }
}

#[test]
fn init_turns_backup_and_encryption_on_for_the_api_and_the_commands() -> Result<()> {
    with_installation(|hosts, _| {
        let missing =
            format!("{INIT} --address 127.0.0.1 --backup s3://missing --s3-settings s3.env");
        says(
            &hosts.on_root("host1", &missing).expect_err("no bucket").to_string(),
            "bucket does not exist",
        )?;
        ensure!(!hosts.path("host1").exists(), "something was written");
        says(
            &hosts.set_up(&format!(" --encrypt --backup {LOCATION} --s3-settings s3.env"))?,
            "Keep a copy",
        )?;
        ensure!(!hosts.create_main()?.contains("backup is off"));
        says(&hosts.boto3("snapshot by-api")?, "available")?;
        hosts.connect("main")?.batch_execute("insert into notes values ('second')")?;
        // The shell of someone who uses the RDS API.
        let api = [
            ("AWS_ENDPOINT_URL", "http://127.0.0.1:7381"),
            ("AWS_ACCESS_KEY_ID", "test"),
            ("AWS_SECRET_ACCESS_KEY", "test"),
        ];
        run(hosts.command("host2", "snapshot create by-command").envs(api))?;

        let first = hosts.only_key()?;
        hosts.sixfold("host3", "key rotate")?;
        ensure!(hosts.only_key()? != first);

        says(&hosts.boto3("restore by-api copy")?, "available")?;
        hosts.sixfold("host1", "cluster add-instance copy")?;
        ensure!(hosts.notes("copy")? == ["first"]);
        ensure!(
            hosts.restored_notes("undo", "--snapshot by-command --lazy")? == ["first", "second"]
        );
        Ok(())
    })
}

mod full {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::{Duration, Instant};

    use tests::cluster::systemd::{Debian, SHARED, SystemdHosts, eventually};
    use tests::cluster::{PATIENCE, installation};

    use super::*;

    impl Installation {
        fn refusal(&self, words: &str) -> Result<String> {
            Ok(self.sixfold("host2", words).err().context("it was not refused")?.to_string())
        }

        /// Gives the first host such rules of its own, and waits until the backup has them.
        fn back_up_rules_that_read_a_file(&self) -> Result<()> {
            let (hba, staff) = (self.path("own.hba"), self.path("staff"));
            fs::write(&staff, "ann\n")?;
            let staff = staff.display();
            fs::write(&hba, format!("host all postgres all md5\nhost all @{staff} all md5\n"))?;
            self.append("host1", "agent.toml", &format!("hba = '{}'", hba.display()))?;
            // The audit trail's entry is uploaded after the clusters' settings.
            eventually(|| {
                says(&self.sixfold("host2", &format!("audit --from {LOCATION}"))?, "staff")
            })
        }

        /// Kills a command as soon as the first host has this file.
        fn interrupt(&self, words: &str, file: &str) -> Result<()> {
            let mut child =
                self.command("host3", words).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
            let (path, begun) = (self.path("host1/etc/sixfold").join(file), Instant::now());
            while !path.exists() && child.try_wait()?.is_none() && begun.elapsed() < PATIENCE {
                std::thread::sleep(Duration::from_millis(1));
            }
            child.kill()?;
            ensure!(!child.wait()?.success() && path.exists(), "`{words}` was not interrupted");
            Ok(())
        }

        /// Does something while a session commits rows; returns how many it has committed.
        fn while_writing(&self, work: impl FnOnce() -> Result<()>) -> Result<usize> {
            let (mut session, is_done) = (self.connect("main")?, AtomicBool::new(false));
            std::thread::scope(|scope| {
                let writer = scope.spawn(|| {
                    let mut count = 0;
                    while !is_done.load(Ordering::Relaxed) {
                        session.batch_execute("insert into notes values ('meanwhile')")?;
                        count += 1;
                        std::thread::sleep(Duration::from_millis(50));
                    }
                    Ok(count)
                });
                let outcome = work();
                is_done.store(true, Ordering::Relaxed);
                outcome.and(writer.join().expect("it does not panic"))
            })
        }
    }

    #[test]
    fn both_are_turned_on_later_despite_kills_and_a_new_installation_restores_the_backup()
    -> Result<()> {
        with_installation(|hosts, minio| {
            let (enable, remedy) = (format!("backup enable {LOCATION}"), "`sixfold backup enable");
            says(&hosts.set_up("")?, remedy)?;
            fs::copy(hosts.path("host1/etc/sixfold/join.json"), hosts.path("early.json"))?;
            says(&hosts.create_main()?, remedy)?;
            says(&hosts.sixfold("host2", "cluster show main")?, remedy)?;
            says(&hosts.refusal("backup status")?, remedy)?;
            says(&hosts.boto3("snapshot refused")?, remedy)?;

            let settings = fs::read_to_string(hosts.path("s3.env"))?;
            let wrong = settings.replace("-secret", "-wrong");
            fs::write(hosts.path("wrong.env"), &wrong)?;
            says(
                &hosts.refusal(&format!("{enable} --s3-settings wrong.env"))?,
                "rejected the credentials",
            )?;
            says(&hosts.refusal("key enable --master-key-command false")?, "nothing was changed")?;
            hosts.on_root("host3", "services stop")?;
            says(&hosts.refusal("key enable")?, "host3 does not answer")?;
            for file in ["s3.json", "master.key", "master-key-command"] {
                ensure!(!hosts.path("host1/etc/sixfold").join(file).exists(), "{file}");
            }
            hosts.on_root("host3", "join host1/etc/sixfold/join.json --address 127.0.0.3")?;

            let written = hosts.while_writing(|| {
                hosts.interrupt("key enable", "master.key")?;
                says(&hosts.sixfold("host2", "key enable")?, "every storage node encrypts")?;
                hosts.interrupt(&format!("{enable} --s3-settings s3.env"), "s3.json")?;
                says(
                    &run(hosts.command("host2", &enable).envs(minio.environment()))?,
                    "main is restorable",
                )
            })?;
            hosts.only_key()?;
            let late = "join early.json --name host4 --az a --address 127.0.0.4 --no-start";
            says(&hosts.on_root("host4", late)?, "have changed since")?;
            for file in ["s3.json", "master.key"] {
                let read = |host| fs::read(hosts.path(host).join("etc/sixfold").join(file));
                ensure!(read("host4")? == read("host1")?, "{file}");
            }
            says(&hosts.refusal("backup enable s3://backups/other")?, "--move")?;
            run(hosts.program(&sixfold_binary()).args(["key", "init", "new.key"]))?;
            says(&hosts.refusal("key enable --master-key-file new.key")?, "not among the given")?;

            // As if the credentials had been revoked.
            for host in HOSTS {
                let file = hosts.path(host).join("etc/sixfold/s3.json");
                fs::write(&file, fs::read_to_string(&file)?.replace("-secret", "-revoked"))?;
            }
            let failed = hosts.boto3("snapshot lost")?;
            says(&failed, "failed: ").and(says(&failed, "rejected the credentials"))?;
            let replaced = hosts.sixfold("host1", &format!("{enable} --s3-settings s3.env"))?;
            ensure!(!replaced.contains("restarting"), "{replaced}");
            says(&hosts.boto3("snapshot kept")?, "available")?;
            says(&hosts.boto3("restore kept copy")?, "available")?;
            hosts.sixfold("host2", "backup verify --storage-only")?;
            hosts.sixfold("host2", "volume clone main twin")?;
            hosts.sixfold("host2", "snapshot create now")?;
            hosts.sixfold("host2", "volume rewind main --snapshot now")?;
            hosts.sixfold("host2", "key rotate --new-key-file new.key --keep-old")?;
            hosts.sixfold("host3", "key retire")?;
            says(&fs::read_to_string(hosts.path("new.key"))?, &hosts.only_key()?)?;
            hosts.sixfold("host2", &enable)?;
            hosts.back_up_rules_that_read_a_file()?;

            for host in HOSTS {
                hosts.on_root(host, "services stop")?;
            }
            HOSTS.iter().try_for_each(|host| fs::remove_dir_all(hosts.path(host)))?;
            let options = " --master-key-file new.key --s3-settings s3.env --backup";
            let taken = hosts.set_up(&format!("{options} {LOCATION}")).expect_err("in use");
            says(&taken.to_string(), "another cluster")?;
            hosts.set_up(&format!("{options} s3://backups/second"))?;
            let restore = format!("restore-all --from {LOCATION} --only main");
            says(&hosts.refusal(&restore)?, "`sixfold rules set --hba FILE`")?;
            ensure!(hosts.json("rules show")?["rules"].is_null(), "the rules were stored");
            fs::write(hosts.path("hba"), "host all all all scram-sha-256\n")?;
            hosts.sixfold("host2", "rules set --hba hba")?;
            says(&hosts.sixfold("host2", &restore)?, "reads a file that is not in the backup")?;
            ensure!(hosts.json("cluster show main")?["user"] == "postgres");
            let notes = hosts.restored_notes("again", &format!("--from {LOCATION}"))?;
            ensure!(hosts.notes("main")? == notes, "the two restores differ");
            ensure!(notes.len() == 1 + written && written > 0, "{} of {written}", notes.len());
            Ok(())
        })
    }

    #[test]
    fn a_directory_must_be_the_same_on_every_host_and_a_key_may_come_from_a_command() -> Result<()>
    {
        with_installation(|hosts, _| {
            let key = hosts.path("print-key");
            fs::write(&key, format!("echo {}", "ab".repeat(32)))?;
            fs::set_permissions(&key, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
            let options = format!(" --backup shared --master-key-command {}", key.display());
            hosts.on_root("host1", &format!("{INIT}{options} --address 127.0.0.1 --no-start"))?;
            fs::rename(hosts.path("shared"), hosts.path("unmounted"))?;
            let join =
                hosts.on_root("host2", "join host1/etc/sixfold/join.json --address 127.0.0.2");
            says(&join.expect_err("not shared").to_string(), "same shared file system")?;
            ensure!(!hosts.path("shared").exists(), "a local directory was left");
            fs::rename(hosts.path("unmounted"), hosts.path("shared"))?;
            hosts.set_up(&options)?;
            hosts.create_main()?;
            hosts.sixfold("host2", "backup enable moved --move --backup-retention 30d")?;
            says(&hosts.sixfold("host3", "backup status")?, "moved, kept for 30d")?;
            says(&hosts.boto3("snapshot kept")?, "available")?;
            says(&hosts.boto3("restore kept copy")?, "available")?;
            ensure!(hosts.restored_notes("undo", "--eager")? == ["first"]);
            let status = hosts.sixfold("host1", "key status")?;
            says(&status, "backup of main (")?;
            ensure!(!status.contains("not encrypted"), "{status}");
            hosts.check_people_elsewhere()
        })
    }

    fn under_systemd(installation: &mut installation::Installation) -> Result<()> {
        open_to_everyone(&installation.hosts.shared())?;
        installation.set_up("--encrypt")?;
        let sixfold = |host, words: &str| installation.hosts.on(host, &format!("sixfold {words}"));
        let local = sixfold(2, "backup enable file:///srv/backup").expect_err("not shared");
        says(&format!("{local:#}"), "same shared file system")?;
        let enable = format!("backup enable 'file://{SHARED}/100% safe'");
        says(&sixfold(2, &enable)?, "main is restorable")?;
        sixfold(3, "snapshot create first")?;
        sixfold(1, "key rotate")?;
        sixfold(3, "restore --snapshot first --name copy --lazy").map(drop)
    }

    #[test]
    fn the_sandboxed_units_back_up_to_a_shared_directory() -> Result<()> {
        let Some(hosts) = SystemdHosts::new(Debian::Bookworm)? else { return Ok(()) };
        let mut installation = installation::Installation::new(hosts)?;
        under_systemd(&mut installation).with_context(|| installation.hosts.logs())
    }
}
