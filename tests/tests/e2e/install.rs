//! Installing outside the checkout: the Debian package, `cargo install --git`, and three hosts with `init` and `join`.

mod full {
    use std::io::{BufRead as _, BufReader};
    use std::path::{Path, PathBuf};
    use std::process::{Command, Stdio};
    use std::time::{Duration, Instant};

    use anyhow::{Context as _, Result, ensure};
    use serde_json::Value;
    use tests::Namespaces;
    use tests::cluster::systemd::Debian;
    use tests::cluster::{PATIENCE, free_port_pair, open_to_everyone, signal, sixfold_binary};
    use tests::hosts::deploy;
    use tests::tools::pg_bin;

    use crate::systemd::release::check_tour;

    const HOSTS: [(&str, &str); 4] = [
        ("host1", "10.0.0.1"),
        ("host2", "10.0.0.2"),
        ("host3", "10.0.0.3"),
        ("clients", "10.0.0.9"),
    ];

    fn scratch() -> Result<tempfile::TempDir> {
        let dir = tempfile::Builder::new().prefix("sixfold-e2e-").tempdir()?;
        open_to_everyone(dir.path()).map(|()| dir)
    }

    /// Its standard output, if it succeeds.
    fn run(command: &mut Command) -> Result<String> {
        let output = command.env_remove("SIXFOLD_SHIM").output()?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{command:?} failed: {said}");
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Builds the package from the binaries under test; returns its path.
    fn build(dir: &Path) -> Result<String> {
        let mut build = Command::new(deploy().join("build-deb"));
        build.arg(sixfold_binary().with_file_name("")).arg(dir).env("DEB_COMPRESSION", "0");
        Ok(run(&mut build)?.trim().to_owned())
    }

    /// Builds the package and unpacks it; returns the program.
    fn unpack(dir: &Path) -> Result<PathBuf> {
        run(Command::new("dpkg-deb").args(["--extract", &build(dir)?]).arg(dir.join("root")))?;
        Ok(dir.join("root/usr/bin/sixfold"))
    }

    fn pgbench(command: impl Fn(PathBuf) -> Command, url: &str) -> Result<()> {
        run(command(pg_bin().join("pgbench")).args(["-i", "-q", url]))?;
        let said = run(command(pg_bin().join("pgbench")).args(["-c", "2", "-t", "20", url]))?;
        ensure!(said.contains("processed: 40/40"), "{said}");
        Ok(())
    }

    /// `dev up` and pgbench, with nothing but this program.
    fn runs_pgbench(program: &Path, dir: &Path) -> Result<()> {
        let mut up = Command::new(program);
        up.args(["dev", "up", "--backup", "off", "--port", &free_port_pair()?.to_string()]);
        let mut up =
            up.env_remove("SIXFOLD_SHIM").current_dir(dir).stdout(Stdio::piped()).spawn()?;
        let mut line = String::new();
        BufReader::new(up.stdout.take().context("piped")?).read_line(&mut line)?;
        let url = line.trim().strip_prefix("ready: ").context("dev up did not get ready");
        let outcome = url.and_then(|url| pgbench(Command::new, url));
        signal(up.id(), libc::SIGTERM);
        up.wait()?;
        outcome
    }

    #[test]
    fn the_package_has_units_completions_and_manual_pages_and_runs_pgbench() -> Result<()> {
        let dir = scratch()?;
        let program = unpack(dir.path())?;
        let root = dir.path().join("root");
        for (file, text) in [
            ("lib/systemd/system/sixfold-agent.service", "ExecStart=/usr/bin/sixfold agent"),
            ("usr/share/bash-completion/completions/sixfold", "--auto-pause"),
            ("usr/share/zsh/vendor-completions/_sixfold", "--auto-pause"),
            ("usr/share/man/man1/sixfold-cluster-create.1.gz", "Number of instances"),
            ("usr/share/sixfold/monitoring/alerts.yml", "SixfoldProcessDown"),
        ] {
            ensure!(
                run(Command::new("zcat").arg("-f").arg(root.join(file)))?.contains(text),
                "{file}"
            );
        }
        crate::manual::check_links(&root.join("usr/share/doc/sixfold"))?;
        runs_pgbench(&program, dir.path())
    }

    #[test]
    fn dpkg_installs_upgrades_and_purges_the_package() -> Result<()> {
        if run(Command::new("unshare").args(["--mount", "true"])).is_err() {
            eprintln!("skipped (no privilege): no mount namespace can be made here");
            return Ok(());
        }
        let dir = scratch()?;
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("shell/install-package");
        let mut install = Command::new("unshare");
        install.arg("--mount").arg(script).arg(build(dir.path())?).arg(dir.path());
        run(install.arg(free_port_pair()?.to_string())).map(drop)
    }

    /// It builds the last commit, not the working tree. With `CARGO_TARGET_DIR`, it reuses the dependencies there.
    #[test]
    #[ignore = "builds everything again; `make test-install` runs it"]
    fn an_install_from_git_runs_pgbench_and_the_tour() -> Result<()> {
        let (dir, repository) = (scratch()?, deploy().join("..").canonicalize()?);
        let head = run(Command::new("git").args(["rev-parse", "HEAD"]).current_dir(&repository))?;
        let mut install = Command::new(env!("CARGO"));
        install.args(["install", "--locked", "--debug", "--rev", head.trim(), "--git"]);
        install.arg(format!("file://{}", repository.display())).arg("sixfold-sixfold");
        if let Some(target) = std::env::var_os("CARGO_TARGET_DIR") {
            install.env("CARGO_TARGET_DIR", repository.join(target));
        }
        run(install.arg("--root").arg(dir.path()).current_dir(dir.path()))?;
        let program = dir.path().join("bin/sixfold");
        runs_pgbench(&program, dir.path())?;
        check_tour(Debian::Bookworm, &program, "install sixfold /usr/local/bin")
    }

    /// The ends of the hosts' logs.
    fn logs(dir: &Path) -> String {
        let script =
            "tail -n 6 host?/var/log/sixfold/*.log host?/var/lib/sixfold/agent/log/* | cut -c -300";
        run(Command::new("sh").args(["-c", script]).current_dir(dir)).unwrap_or_default()
    }

    #[test]
    fn three_hosts_come_up_with_init_and_join_and_survive_the_loss_of_the_first() -> Result<()> {
        let dir = scratch()?;
        let Some(network) = Namespaces::new(&HOSTS) else { return Ok(()) };
        three_hosts(&network, dir.path()).with_context(|| logs(dir.path()))
    }

    fn three_hosts(network: &Namespaces, dir: &Path) -> Result<()> {
        let program = unpack(dir)?;
        let sixfold = |host: &str, words: &str, option: &str, path: &str| {
            let mut command = network.command(host, &program);
            command.env("SIXFOLD_LOG_FILE_SIZE", "4MB").current_dir(dir);
            run(command.args(words.split(' ')).arg(option).arg(dir.join(host).join(path)))
        };
        let set_up = |host: &str, words: &str| sixfold(host, words, "--root", "");
        let manage = |host: &str, words: &str| -> Result<Value> {
            let words = format!("cluster {words} --json");
            Ok(serde_json::from_str(&sixfold(host, &words, "--config", "etc/sixfold/agent.toml")?)?)
        };
        let (init, join) =
            ("init --hosts 10.0.0.1,10.0.0.2,10.0.0.3", "join host1/etc/sixfold/join.json");
        let refused = |outcome: Result<String>, words: &str| -> Result<()> {
            let said = format!("{:#}", outcome.err().context("it has succeeded")?);
            ensure!(said.contains(words), "{said}");
            Ok(())
        };
        let on_host = |host, words| sixfold(host, words, "--config", "etc/sixfold/agent.toml");
        refused(sixfold("host1", "cluster list", "--dir", "sixfold-dev"), "SIXFOLD_TLS")?;
        refused(set_up("host1", "access grant ann --level read"), "is for root on one of")?;
        refused(set_up("host2", "join /dev/null"), "is empty")?;
        ensure!(set_up("host1", init)?.contains("10.0.0.2 and 10.0.0.3"));
        refused(on_host("host1", "cluster create main"), "10.0.0.2 and 10.0.0.3 have not joined")?;
        refused(set_up("host1", "dns ca"), "this installation has no domain")?;
        set_up("host2", join)?;
        ensure!(set_up("host3", join)?.starts_with("ready"));
        let main = manage("host1", "create main --instances 3 --set shared_buffers=32MB")?;
        let instances = main["instances"].as_array().context("instances")?;
        ensure!(
            ["a", "b", "c"].iter().all(|az| instances.iter().any(|it| it["az"] == *az)),
            "{main:#}"
        );
        ensure!(instances[0]["host"] == "host1" && instances[0]["role"] == "writer", "{main:#}");
        let password = main["password"].as_str().context("a password")?;
        let url = format!(
            "postgresql://postgres:{password}@10.0.0.1,10.0.0.2,10.0.0.3/postgres?connect_timeout=10"
        );
        let client = |program: PathBuf| network.command("clients", program);
        pgbench(client, &url)?;
        // As Prometheus does, which checks the address in each certificate.
        let identity = dir.join("host1/etc/sixfold-tls/admin-host1");
        for port in [7300, 7411, 7412, 7500, 7501] {
            let mut connect = client("openssl".into());
            connect.args(["s_client", "-verify_return_error", "-verify_ip", "10.0.0.2"]);
            connect.args(["-CAfile", "ca.crt", "-cert", "tls.crt", "-key", "tls.key", "-connect"]);
            run(connect.arg(format!("10.0.0.2:{port}")).current_dir(&identity))?;
        }

        ensure!(set_up("host1", init)?.starts_with("ready"), "a repetition changes nothing");
        let other = set_up("host1", "init --hosts 10.0.0.1,10.0.0.5,10.0.0.6").err();
        ensure!(other.is_some_and(|error| error.to_string().contains("another installation")));

        // The request is stored, and the host with the writer goes before anything else has happened.
        manage("host1", "add-instance main late --az b --no-wait")?;
        network.cut("host1")?;
        let begun = Instant::now();
        let count =
            "insert into pgbench_history default values; select count(*) from pgbench_history";
        let is_ready = || {
            manage("host2", "show main").is_ok_and(|it| it["instances"][3]["state"] == "available")
        };
        let answer = loop {
            match is_ready()
                .then(|| run(client(pg_bin().join("psql")).args(["-qAtc", count, &url])))
            {
                Some(Ok(answer)) => break answer,
                last => {
                    ensure!(begun.elapsed() < PATIENCE, "no writer or no new replica: {last:?}")
                }
            }
            std::thread::sleep(Duration::from_millis(500));
        };
        ensure!(answer.trim().parse::<u32>()? > 40, "commits were lost: {answer}");
        tests::cluster::systemd::eventually(|| {
            let mut doctor = network.command("host2", &program);
            doctor.args(["doctor", "--config"]).arg(dir.join("host2/etc/sixfold/agent.toml"));
            let found = String::from_utf8(doctor.output()?.stdout)?;
            ensure!(found.starts_with("warning  services      host1 is down"), "{found}");
            ensure!(found.contains("free space checked on host2, host3, but"), "{found}");
            Ok(())
        })?;
        network.mend()?;
        set_up("host3", "services stop")?;
        let left =
            network.on("host3", || std::fs::read_to_string("/proc/thread-self/net/tcp"))??;
        ensure!(!left.contains(":0000 0A "), "something still listens:\n{left}");
        Ok(())
    }
}
