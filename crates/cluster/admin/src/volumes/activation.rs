//! Activates a copy, and says what is held in one that is inactive (rule O10).

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use registry::{Activation, ActivationView, Client, ProblemCode, VolumeInfo};
use types::VolumeId;

use super::writer::{has_ready_writer, wait_for_writer};
use crate::Progress;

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

/// What is held in a volume and how to activate it, as a further line of a message; nothing unless it is known to be
/// inactive.
#[must_use]
pub fn inactive_note(control: &Client, volume: &VolumeInfo) -> String {
    let notice = activation(control, volume.id).and_then(|known| known.notice(&volume.name));
    notice.map_or_else(String::new, |notice| format!("\n{notice}"))
}

/// The same for a copy that has just been made, which no writer may have checked yet.
#[must_use]
pub fn copy_note(control: &Client, volume: &VolumeInfo) -> String {
    if activation(control, volume.id).is_some() {
        return inactive_note(control, volume);
    }
    format!(
        "\nIf it has subscriptions, scheduled jobs or other background workers, it is inactive: they are held until \
         `sixfold volume activate {}`.",
        volume.name
    )
}

/// Has the volume's writer start what is held, and waits until it has. Returns what was held, which is nothing if the
/// volume was active.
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
    let (begun, mut held) = (Instant::now(), Vec::new());
    let mut told = begun;
    loop {
        let view = request(control, volume)?;
        match view.reported.filter(|_| view.is_current) {
            Some(now) if now.is_active() => {
                return match now.problem {
                    Some(problem) => bail!("volume {name} is active, but {problem}"),
                    None => Ok(held),
                };
            }
            Some(now) => {
                let why = now.problem.unwrap_or_else(|| "see its writer's log".to_owned());
                ensure!(begun.elapsed() < ACTIVE_WITHIN, "volume {name} is not active yet: {why}");
                held = now.held;
            }
            None => ensure!(
                begun.elapsed() < REPORT_WITHIN,
                "the writer of volume {name} does not report whether it is active; see `sixfold status`, and \
                 upgrade the writer's host if it runs Sixfold 0.2 or older"
            ),
        }
        ensure!(
            !progress.is_cancelled(),
            "interrupted; `sixfold status` shows whether it is active"
        );
        if told.elapsed() >= REPORT_EVERY {
            progress.say(&format!("waiting for the writer ({} s)", begun.elapsed().as_secs()));
            told = Instant::now();
        }
        std::thread::sleep(POLL_EVERY);
    }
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
