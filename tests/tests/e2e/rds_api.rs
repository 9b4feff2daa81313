//! The RDS API and the console, through AWS's own clients and Chromium. The cases are in `tests/python/rds` and
//! `console/test`; this file starts their clusters.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use tests::cluster::sixfold_binary;
use tests::{Cluster, Options};

use crate::security::tables::API_ROUTES;

fn repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

/// A cluster with an API server, and with backup in its own directory.
fn cluster(arguments: &[&str]) -> Result<(Cluster, tempfile::TempDir)> {
    let backup = tempfile::Builder::new().prefix("sixfold-backup-").tempdir()?;
    let url = format!("file://{}", backup.path().display());
    let arguments = [&["--api", "on", "--backup", &url], arguments].concat();
    Ok((Cluster::up(Options::with(&arguments))?, backup))
}

/// Runs a script of cases. No setting of the user's reaches AWS's clients.
fn run(program: &Path, script: &str, cluster: &Cluster, arguments: &[&str]) -> Result<()> {
    let is_passed = |name: &str| ["PATH", "TMPDIR"].contains(&name) || name.starts_with("SIXFOLD_");
    let output = Command::new(program)
        .args([repository(script), sixfold_binary(), cluster.data_dir()])
        .args(arguments)
        .env_clear()
        .envs(std::env::vars().filter(|(name, _)| is_passed(name)))
        .env("HOME", cluster.data_dir().join("run"))
        .envs([("AWS_EC2_METADATA_DISABLED", "true"), ("PYTHONDONTWRITEBYTECODE", "1")])
        .output()
        .with_context(|| format!("run {}; `make install-test` installs it", program.display()))?;
    let [out, errors] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    ensure!(
        output.status.success(),
        "{}\n{script} {arguments:?} failed:\n{out}\n{errors}",
        cluster.logs()
    );
    Ok(())
}

fn python(cluster: &Cluster, arguments: &[&str]) -> Result<()> {
    run(&repository("target/tools/venv/bin/python"), "tests/python/rds/main.py", cluster, arguments)
}

fn chromium(cluster: &Cluster, suite: &str) -> Result<()> {
    run(Path::new("node"), "console/test/browser.js", cluster, &[suite])
}

/// Calls every route without a signature or a session.
fn check_anonymous_requests(cluster: &Cluster) -> Result<()> {
    let output = Command::new(sixfold_binary())
        .args(["dev", "env", "--json", "--dir"])
        .arg(cluster.data_dir())
        .output()?;
    ensure!(output.status.success(), "{output:?}");
    let settings: serde_json::Value = serde_json::from_slice(&output.stdout)?;
    let server = settings["AWS_ENDPOINT_URL"].as_str().context("the API's address")?;
    let agent = crate::security::agent(None);
    for (route, expected) in API_ROUTES {
        let (method, path) = route.split_once(' ').context("a method and a path")?;
        let url = format!("{server}{path}");
        let response = match method {
            "GET" => agent.get(&url).call()?,
            "POST" => agent.post(&url).send_empty()?,
            _ => anyhow::bail!("{route} has an unknown method"),
        };
        let status = response.status().as_u16();
        ensure!(status == *expected, "{route} answers {status}, expected {expected}");
    }
    Ok(())
}

#[test]
fn the_console_shows_a_lost_zone_and_boto3_manages_a_cluster() -> Result<()> {
    let (cluster, _backup) = cluster(&[])?;
    if tests::installed::browser() {
        chromium(&cluster, "quick")?;
    }
    check_anonymous_requests(&cluster)?;
    if tests::installed::python_clients() {
        python(&cluster, &["quick"])?;
    }
    Ok(())
}

#[cfg(feature = "suites")]
#[test]
fn scripts_for_aurora_set_parameters_rename_copy_and_upgrade() -> Result<()> {
    let Some(_minor) = tests::cluster::minors::upgradable_to(18)? else { return Ok(()) };
    if tests::installed::python_clients() {
        python(&cluster(&[])?.0, &["aurora"])?;
    }
    Ok(())
}

#[cfg(feature = "suites")]
#[test]
fn a_db_proxy_pools_a_cluster_through_a_blue_green_switchover() -> Result<()> {
    if tests::installed::python_clients() {
        python(&cluster(&[])?.0, &["proxies"])?;
    }
    Ok(())
}

#[cfg(feature = "suites")]
mod full {
    use super::*;

    /// Where `make install-aws` puts the aws CLI and OpenTofu.
    fn tools() -> String {
        repository("target/tools/aws-tools").display().to_string()
    }

    #[test]
    fn boto3_runs_every_action() -> Result<()> {
        let Some(_minor) = tests::cluster::minors::upgradable_to(18)? else { return Ok(()) };
        python(&cluster(&[])?.0, &["all"])
    }

    #[test]
    fn the_aws_cli_runs_every_action() -> Result<()> {
        let Some(_minor) = tests::cluster::minors::upgradable_to(18)? else { return Ok(()) };
        python(&cluster(&[])?.0, &["all", &tools()])
    }

    #[test]
    fn clusters_forward_writes_pause_and_run_newer_versions() -> Result<()> {
        python(&cluster(&[])?.0, &["options"])
    }

    #[test]
    fn clusters_keep_their_settings_when_the_control_store_is_rolled_back_or_lost() -> Result<()> {
        python(&cluster(&[])?.0, &["recovery"])
    }

    #[test]
    fn a_rewind_without_a_writer_ends_the_same_by_command_and_through_the_api() -> Result<()> {
        python(&cluster(&[])?.0, &["rewind"])
    }

    #[test]
    fn boto3_manages_a_mysql_cluster_and_the_console_shows_it() -> Result<()> {
        python(&cluster(&[])?.0, &["mysql"])
    }

    #[test]
    fn a_cluster_serves_every_metric_of_the_alerts_and_the_dashboard() -> Result<()> {
        let options = ["--regions", "us-east-1,us-west-2", "--write-forwarding"];
        python(&cluster(&options)?.0, &["metrics"])
    }

    #[test]
    fn boto3_manages_a_global_cluster() -> Result<()> {
        python(&cluster(&["--regions", "us-east-1,us-west-2"])?.0, &["global"])
    }

    #[test]
    fn the_aws_cli_manages_a_global_cluster() -> Result<()> {
        python(&cluster(&["--regions", "us-east-1,us-west-2"])?.0, &["global", &tools()])
    }

    #[test]
    fn opentofu_applies_plans_no_change_and_destroys() -> Result<()> {
        python(&cluster(&[])?.0, &["opentofu", &tools()])
    }

    #[test]
    fn actions_over_https_finish_after_the_api_the_control_plane_and_the_agent_are_killed()
    -> Result<()> {
        python(&cluster(&["--secure"])?.0, &["https"])
    }

    #[test]
    fn the_console_adds_a_replica_fails_over_restores_and_clones() -> Result<()> {
        chromium(&cluster(&[])?.0, "full")
    }
}
