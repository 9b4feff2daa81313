//! Activates a copy, and says what is held in one that is inactive (rule O10).

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use registry::{Activation, ActivationState, ActivationView, Client, ProblemCode, VolumeInfo};
use runtime::Age as _;
use types::VolumeId;

use super::writer::{has_ready_writer, wait_for_writer};
use crate::Progress;
use crate::replication::{as_note, enabled_subscriptions, gap_warning};

/// Ends an entry of [`Activation::held`] that an activation does not start.
const DISABLED: &str = " (disabled)";
const ACTIVE_WITHIN: Duration = Duration::from_secs(60);
/// A ready writer reports within this time, unless it is of a release that does not.
const REPORT_WITHIN: Duration = Duration::from_secs(15);
const POLL_EVERY: Duration = Duration::from_millis(200);
const REPORT_EVERY: Duration = Duration::from_secs(5);

/// What a volume's writer has last reported; `None` if none has since the control plane's leader started.
#[must_use]
pub fn activation(control: &Client, volume: VolumeId) -> Option<Activation> {
    control.activation(volume).ok()?.reported
}

/// The name of the subscription that an entry of [`Activation::held`] stands for, with ` (disabled)` if it is.
fn subscription(work: &str) -> Option<&str> {
    work.strip_prefix("subscription ")
}

/// The subscriptions that were enabled when the copy was checked.
fn enabled(held: &[String]) -> Vec<String> {
    let names = held.iter().filter_map(|work| subscription(work));
    names.filter(|name| !name.ends_with(DISABLED)).map(str::to_owned).collect()
}

/// What the subscriptions that are held may miss, as a further line of a message, or nothing.
#[must_use]
pub fn subscriptions_note(known: &Activation) -> String {
    as_note(gap_warning(&enabled(&known.held)))
}

/// What is held in volume `name`, how to activate it, and what to consider first; `None` if it is active.
#[must_use]
pub fn notice(known: &Activation, name: &str) -> Option<String> {
    Some(known.notice(name)? + &subscriptions_note(known))
}

/// What is held in a volume and how to activate it, as a further line of a message; nothing unless it is known to be
/// inactive.
#[must_use]
pub fn inactive_note(control: &Client, volume: &VolumeInfo) -> String {
    let text = activation(control, volume.id).and_then(|known| notice(&known, &volume.name));
    text.map_or_else(String::new, |text| format!("\n{text}"))
}

/// The same for a copy that has just been made, which no writer may have checked yet.
#[must_use]
pub fn copy_note(control: &Client, volume: &VolumeInfo) -> String {
    if activation(control, volume.id).is_some() {
        return inactive_note(control, volume);
    }
    format!(
        "\nAny subscriptions, scheduled jobs and other background workers of the copy stay stopped until \
         `sixfold volume activate {}`.",
        volume.name
    )
}

/// Has the volume's writer start what is held, and waits until it has. Returns what has started, which is nothing if the
/// volume was active. Warns first of what its subscriptions may miss.
pub fn activate(
    control: &Client,
    volume: &VolumeInfo,
    progress: &dyn Progress,
) -> anyhow::Result<Vec<String>> {
    let name = &volume.name;
    if let Some(view) = control.global_of(volume.id, None)?.filter(|view| !view.is_primary()) {
        let primary = view.config.primary();
        bail!(
            "volume {name} is in a secondary region and follows its primary; activate that, in region {primary}"
        );
    }
    wait_for_writer(control, volume, progress)
        .with_context(|| format!("volume {name} was not activated, as its writer is not ready"))?;
    ensure!(
        has_ready_writer(control, volume),
        "volume {name} has no writer, and only that can activate it; start an instance on it first, which holds \
         its background work"
    );
    let before = activation(control, volume.id).filter(|known| !known.is_active());
    let mut started = before.as_ref().map(|known| due(control, volume, known, progress));
    let unchecked = before.filter(|known| known.state == ActivationState::Checking);
    let begun = runtime::now();
    let mut told = begun;
    loop {
        let view = request(control, volume)?;
        match view.reported.filter(|_| view.is_current) {
            Some(now) if now.is_active() => {
                if let Some(problem) = now.problem {
                    bail!("volume {name} is active, but {problem}");
                }
                if let Some(problem) = unchecked.and_then(|known| known.problem) {
                    bail!(
                        "volume {name} is active, but it is not known what has started: {problem}"
                    );
                }
                return Ok(started.unwrap_or_default());
            }
            Some(now) => {
                started.get_or_insert_with(|| due(control, volume, &now, progress));
                let why = now.problem.unwrap_or_else(|| "see its writer's log".to_owned());
                ensure!(begun.age() < ACTIVE_WITHIN, "volume {name} is not active yet: {why}");
            }
            None => ensure!(
                begun.age() < REPORT_WITHIN,
                "the writer of volume {name} does not report whether it is active; see `sixfold status`, and \
                 upgrade the writer's host if it runs Sixfold 0.2 or older"
            ),
        }
        ensure!(
            !progress.is_cancelled(),
            "interrupted; `sixfold status` shows whether it is active"
        );
        if told.age() >= REPORT_EVERY {
            progress.say(&format!("waiting for the writer ({} s)", begun.age().as_secs()));
            told = runtime::now();
        }
        runtime::sleep(POLL_EVERY);
    }
}

/// What an activation is about to start. Subscriptions may have been changed since the copy was checked.
fn due(
    control: &Client,
    volume: &VolumeInfo,
    known: &Activation,
    progress: &dyn Progress,
) -> Vec<String> {
    let names = enabled_subscriptions(control, volume.id).unwrap_or_else(|_| enabled(&known.held));
    if let Some(warning) = gap_warning(&names) {
        progress.warn(&warning);
    }
    let others = known.held.iter().filter(|work| subscription(work).is_none());
    let disabled = Vec::from_iter(others.clone().filter_map(|work| work.strip_suffix(DISABLED)));
    if !disabled.is_empty() {
        progress.warn(&format!(
            "these were disabled when the copy was made, and the activation does not enable them: {}",
            disabled.join(", ")
        ));
    }
    let others = others.filter(|work| !work.ends_with(DISABLED)).cloned();
    names.iter().map(|name| format!("subscription {name}")).chain(others).collect()
}

fn request(control: &Client, volume: &VolumeInfo) -> anyhow::Result<ActivationView> {
    match control.request_activation(volume.id) {
        Err(error) if error.is_temporary() => Ok(ActivationView::default()),
        Err(error) if error.code() == Some(ProblemCode::NotFound) => Err(error).context(
            "the control plane cannot activate volumes; finish upgrading the installation",
        ),
        answer => Ok(answer?),
    }
}
