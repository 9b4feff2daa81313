//! `kubectl` and `helm` as a user types them, and a Kubernetes cluster of three nodes to use them on.

use std::net::TcpStream;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use postgres::{Client, NoTls};

use super::systemd::{eventually, output};
use super::{open_to_everyone, tools_dir};
use crate::faults::namespaces;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const CLUSTER: &str = "tests/shell/kubernetes/cluster";

/// Where `make install-kubernetes` puts Kubernetes' programs.
#[must_use]
pub fn tools() -> PathBuf {
    tools_dir().join("kubernetes/tools/bin")
}

/// A shell at the root of the checkout, with `$DIR` for its files. Every method fails with a command's output.
pub struct Shell {
    /// Has `kubeconfig`, unless there are nodes.
    pub dir: tempfile::TempDir,
    has_nodes: bool,
}

impl Shell {
    /// Without a cluster so far.
    pub fn new() -> Result<Shell> {
        let dir = tempfile::Builder::new().prefix("sixfold-kubernetes-").tempdir()?;
        open_to_everyone(dir.path())?;
        Ok(Shell { dir, has_nodes: false })
    }

    /// Arguments that are added to it are `$1` and so on.
    #[must_use]
    pub fn command(&self, script: &str) -> Command {
        let (mut command, dir) = (Command::new("env"), self.dir.path());
        if self.has_nodes {
            command.args([CLUSTER, "run"]).arg(dir);
        }
        let path = format!(
            "{}:{}/helm/bin:{}",
            tools().display(),
            tools_dir().display(),
            std::env::var("PATH").unwrap_or_default()
        );
        command
            .args(["bash", "-euo", "pipefail", "-c", script, script])
            .current_dir(ROOT)
            .env("PATH", path)
            .env("DIR", dir);
        command.env("KUBECONFIG", dir.join("kubeconfig")).env("KUBECACHEDIR", dir.join("cache"));
        command
    }

    /// Returns what the script prints.
    pub fn sh(&self, script: &str) -> Result<String> {
        Ok(output(&mut self.command(script))?.trim().to_owned())
    }

    /// Waits until it prints this.
    pub fn until(&self, script: &str, wanted: &str) -> Result<()> {
        eventually(|| {
            let found = self.sh(script)?;
            ensure!(found == wanted, "`{script}` prints `{found}`, not `{wanted}`");
            Ok(())
        })
    }

    /// Applies a resource, given the inside of its spec in YAML's flow style.
    pub fn apply(&self, kind: &str, name: &str, spec: &str) -> Result<String> {
        let manifest = format!(
            "apiVersion: sixfold.io/v1alpha1\nkind: {kind}\nmetadata: {{name: {name}}}\nspec: {{{spec}}}"
        );
        output(self.command(r#"kubectl apply -f - <<< "$1""#).arg(manifest))
    }

    /// A field of an object.
    pub fn get(&self, object: &str, path: &str) -> Result<String> {
        self.sh(&format!("kubectl get {object} -o 'jsonpath={{{path}}}'"))
    }

    /// A value of a Secret.
    pub fn secret(&self, name: &str, key: &str) -> Result<String> {
        self.sh(&format!(r#"kubectl get secret {name} -o 'go-template={{{{index .data "{key}" | base64decode}}}}'"#))
    }

    /// Waits until a cluster's status has this text.
    pub fn shows(&self, cluster: &str, text: &str) -> Result<()> {
        eventually(|| {
            let status = self.get(&format!("sfc/{cluster}"), ".status")?;
            ensure!(status.contains(text), "the status of {cluster} lacks `{text}`: {status}");
            Ok(())
        })
    }

    /// Waits until a cluster's spec is in effect.
    pub fn reconciled(&self, cluster: &str) -> Result<()> {
        let waited =
            self.sh(&format!("kubectl wait sfc/{cluster} --for condition=Reconciled --timeout 5m"));
        waited
            .map(drop)
            .with_context(|| self.get(&format!("sfc/{cluster}"), ".status").unwrap_or_default())
    }
}

/// Three nodes. They stop when this is dropped.
pub struct Nodes {
    shell: Shell,
    binaries: PathBuf,
}

impl Deref for Nodes {
    type Target = Shell;

    fn deref(&self) -> &Shell {
        &self.shell
    }
}

impl Nodes {
    /// With an image of the programs in this directory, and what [`Nodes::install`] needs.
    pub fn start(binaries: &Path) -> Result<Nodes> {
        let nodes = Nodes::without_image(binaries.canonicalize()?)?;
        nodes.load(env!("CARGO_PKG_VERSION")).map(|()| nodes)
    }

    /// The same with the compressed image of a release.
    pub fn start_with_image(image: &Path) -> Result<Nodes> {
        let nodes = Nodes::without_image(PathBuf::new())?;
        let archive = format!("{}/image.tar", nodes.dir.path().display());
        output(nodes.command(r#"gunzip < "$1" > "$2""#).arg(image).arg(&archive))?;
        nodes.control("load", &archive).map(|_| nodes)
    }

    fn without_image(binaries: PathBuf) -> Result<Nodes> {
        let mut nodes = Nodes { shell: Shell::new()?, binaries };
        nodes.control("up", "")?;
        nodes.shell.has_nodes = true;
        nodes.sh(r#"openssl rand -hex 32 > "$DIR/master.key"; mkdir -m 777 "$DIR/backup""#)?;
        nodes.prepare().map(|()| nodes)
    }

    /// Creates the chart's namespace, with the master key and the backup's claim.
    pub fn prepare(&self) -> Result<()> {
        self.sh(r#"kubectl create namespace sixfold
            kubectl label namespace sixfold default pod-security.kubernetes.io/enforce=restricted
            kubectl -n sixfold create secret generic key --from-file "$DIR/master.key"
            sed "s|DIR|$DIR|" tests/shell/kubernetes/backup.yaml | kubectl -n sixfold apply -f -"#)
            .map(drop)
    }

    /// Runs one step of a long test. With `SIXFOLD_KEEP`, a failure leaves the nodes running until the developer has it repeated or skipped.
    pub fn step(&self, name: &str, work: impl Fn() -> Result<()>) -> Result<()> {
        let begun = std::time::Instant::now();
        let [again, skip] = ["again", "skip"].map(|file| self.dir.path().join(file));
        while let Err(error) = work().context(name.to_owned()) {
            ensure!(std::env::var_os("SIXFOLD_KEEP").is_some(), error);
            eprintln!("{error:#}\nwaiting for the file {} or {}", again.display(), skip.display());
            while std::fs::remove_file(&again).is_err() {
                if std::fs::remove_file(&skip).is_ok() {
                    return Ok(());
                }
                std::thread::sleep(Duration::from_secs(1));
            }
        }
        eprintln!("{name}: {:.0?}", begun.elapsed());
        Ok(())
    }

    /// A subcommand of the script that runs them.
    pub fn control(&self, action: &str, argument: &str) -> Result<String> {
        output(
            Command::new(Path::new(ROOT).join(CLUSTER))
                .arg(action)
                .arg(self.dir.path())
                .args(argument.lines()),
        )
    }

    /// Gives every node the image under this tag.
    pub fn load(&self, tag: &str) -> Result<()> {
        self.load_from(&self.binaries, tag)
    }

    /// The same with other programs. The image also gets PostgreSQL 16 if `make` has installed that, to upgrade from.
    pub fn load_from(&self, binaries: &Path, tag: &str) -> Result<()> {
        self.build_and_load(binaries, tag, &[])
    }

    /// The image under test with these series of MySQL, which `make` has installed in `/opt/sixfold`.
    pub fn load_with_mysql(&self, tag: &str, series: &[&str]) -> Result<()> {
        self.build_and_load(&self.binaries, tag, series)
    }

    fn build_and_load(&self, binaries: &Path, tag: &str, mysql_series: &[&str]) -> Result<()> {
        self.sh(r#"mkdir -p "$DIR/extra/opt/sixfold"; ! [ -d /opt/sixfold/pg16 ] || cp -au /opt/sixfold/pg16 "$DIR/extra/opt/sixfold""#)?;
        let archive = format!("{}/image.tar", self.dir.path().display());
        let files =
            ["sixfold", "sixfold-operator", "libsixfold_shim.so", "libsixfold_mysql_shim.so"];
        let mut build = Command::new(Path::new(ROOT).join("deploy/kubernetes/build-image"));
        output(
            build
                .env("EXTRA", self.dir.path().join("extra"))
                .env("WITH_MYSQL", mysql_series.join(" "))
                .args([&archive, &format!("localhost/sixfold:{tag}")])
                .args(files.map(|name| binaries.join(name))),
        )?;
        self.control("load", &archive).map(drop)
    }

    /// Installs or upgrades the chart, with backup and encryption.
    pub fn install(&self, options: &str) -> Result<()> {
        self.install_from("deploy/kubernetes/chart", options)
    }

    /// The same with another chart.
    pub fn install_from(&self, chart: &str, options: &str) -> Result<()> {
        let values = "backup.claim=backup,encryption.keySecret=key,import.namespaces={default}";
        self.sh(&format!(
            "helm upgrade --install sixfold {chart} -n sixfold --wait --set '{values}' {options}"
        ))
        .map(drop)
    }

    /// Runs `work` where Services can be reached. Its error is followed by the state of all pods.
    pub fn inside(&self, work: impl FnOnce() -> Result<()> + Send) -> Result<()> {
        let state = "kubectl get sixfold,pods -A -o wide; kubectl -n sixfold logs -l app.kubernetes.io/component=operator --tail 40";
        namespaces::inside(&format!("{}/netns", self.dir.path().display()), work)?
            .inspect_err(|_| eprintln!("{}", self.sh(state).unwrap_or_default()))
    }

    /// From a cluster's Secret, with the timeouts that the manual recommends.
    pub fn login(&self, cluster: &str) -> Result<postgres::Config> {
        let mut config: postgres::Config =
            self.secret(&format!("{cluster}-app"), "uri")?.parse()?;
        let limit = Duration::from_secs(2);
        config.hostaddr(self.get(&format!("service/{cluster}-rw"), ".spec.clusterIP")?.parse()?);
        config
            .connect_timeout(limit)
            .tcp_user_timeout(2 * limit)
            .keepalives_idle(limit)
            .keepalives_interval(limit);
        Ok(config)
    }

    /// A session on its writer.
    pub fn connect(&self, cluster: &str) -> Result<Client> {
        let login = self.login(cluster)?;
        // This host's kube-proxy may learn of a new Service's pods later than the operator's node. The login is tried once.
        eventually(|| {
            Ok(TcpStream::connect_timeout(
                &(login.get_hostaddrs()[0], login.get_ports()[0]).into(),
                Duration::from_secs(2),
            )?)
        })?;
        Ok(login.connect(NoTls)?)
    }

    /// Deletes its writer's pod, and waits until it is whole again.
    pub fn delete_writer(&self, cluster: &str) -> Result<()> {
        let pod = self.get(&format!("sfc/{cluster}"), ".status.writer")?;
        self.sh(&format!("kubectl delete pod {pod}"))?;
        eventually(|| self.sh(&format!("kubectl wait pod/{pod} --for condition=Ready")))?;
        self.reconciled(cluster)
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        if let Err(error) = self.control("down", "") {
            eprintln!("{error:#}");
        }
    }
}
