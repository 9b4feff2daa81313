//! Supervises the one instance of a Kubernetes pod. The operator sends the assignment and collects the report, and the
//! instance goes on with its last assignment while there is no operator.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use agent::pod::{PORT, Report, Task};
use agent::{Files, Supervisor};
use axum::Json;
use axum::routing::post;
use registry::InstanceAction;
use system::signals;
use telemetry::{Metrics, Rule};

use super::machine::Host;
use super::options::AgentOptions;
use super::pod_logs::Logs;

const RULES: &[Rule] = &[Rule::new("POST /task", &[]).routine()];
const LOOK_EVERY: Duration = Duration::from_millis(50);
const CERTIFICATE_EVERY: Duration = Duration::from_secs(10);

#[derive(Default)]
struct Mailbox {
    task: Option<Task>,
    report: Report,
}

/// Runs until the process is asked to stop, and then shuts the instance down. `options.name` is its daemon's name.
#[doc(hidden)]
pub fn run_pod(
    mut options: AgentOptions,
    identity: PathBuf,
    server_certificate: PathBuf,
) -> anyhow::Result<()> {
    options.identity = Some(identity);
    options.server_certificate = Some(server_certificate);
    options.internal_ports = Some(PORT);
    options.shared_user = true;
    let (name, files) = (options.name.clone(), Files::new(&options.dir));
    let _logs =
        Logs::forward(vec![options.dir.join("log"), options.dir.join("instances").join(&name)])?;
    let host = Host::new(options, None)?;

    let mailbox = Arc::new(Mutex::new(Mailbox::default()));
    let shared = Arc::clone(&mailbox);
    let exchange = move |Json(task)| {
        let mut mailbox = env::lock(&shared);
        mailbox.task = Some(task);
        std::future::ready(Json(mailbox.report.clone()))
    };
    let routes = axum::Router::new().route("/task", post(exchange));
    let _http = telemetry::serve_http_with(
        &format!("0.0.0.0:{PORT}"),
        &Metrics::new("pod", &name),
        routes,
        RULES,
    )?;
    tracing::info!("waiting for the operator");

    let mut supervisor = Supervisor::new(&host, &files, &name);
    if let Some(task) = supervise(&host, &mut supervisor, &mailbox) {
        supervisor.step(Some((&task.instance, InstanceAction::Stop)), Instant::now());
    }
    Ok(())
}

/// Returns the last task.
fn supervise(
    host: &Host,
    supervisor: &mut Supervisor<'_>,
    mailbox: &Mutex<Mailbox>,
) -> Option<Task> {
    let (mut task, mut due) = (None, None);
    let mut refreshed = Instant::now();
    while signals::requests() == 0 {
        let now = Instant::now();
        if let Some(new) = env::lock(mailbox).task.take().filter(|new| task.as_ref() != Some(new)) {
            (task, due) = (Some(new), Some(now));
        }
        let Some(Task { instance, action }) =
            task.as_ref().filter(|_| due.is_some_and(|due| due <= now))
        else {
            std::thread::sleep(LOOK_EVERY);
            continue;
        };
        due = supervisor.step(Some((instance, *action)), now).map(|wait| now + wait);
        env::lock(mailbox).report =
            Report { instance: supervisor.report().clone(), parameters: supervisor.parameters() };
        if refreshed.elapsed() > CERTIFICATE_EVERY && supervisor.report().pid.is_some() {
            refreshed = now;
            if let Err(error) = host.refresh_certificate(instance) {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "cannot update the certificate for clients"
                );
            }
        }
    }
    task
}
