//! The import as an operation. Its state is in its volume and on its source (`migrate` M4), and a cutover takes over from a
//! following command by itself, so it needs no claim. Its record lets other front ends see it and cancel it.

use anyhow::bail;
use migrate::Context;
use runtime::lock;

use super::conflicts::in_the_way;
use super::job::{Job, Stop};
use super::record::Record;
use super::reimport::Guard;
use crate::Progress;
use crate::front_end::FrontEnd;
use crate::migration::{Comparison, Destination, Method, Outcome, Step, import_by};
use crate::records::operations::{Entry, Import, Operation};
use crate::records::store::is_conflict;
use crate::volumes::has_unfinished_import;

/// Runs a step of the import from the source `from`.
pub fn import(
    mut context: Context,
    from: &str,
    destination: Destination<'_>,
    (step, method): (Step, Method),
    progress: &dyn Progress,
) -> anyhow::Result<Outcome> {
    let name = destination.name;
    migrate::import::check_name(name)?;
    let guard = (step != Step::Cancel)
        .then(|| Guard::check(&context, (from, destination), (step, method.again), progress))
        .transpose()?;
    if step == Step::Check {
        return import_by(&context, from, destination, (step, method), progress);
    }
    let front = FrontEnd::command(&context.control);
    let job = Job::new(&front, record(&context, destination, step)?, None, progress);
    {
        let mut advance = lock(&job.live.advance);
        *advance = super::record::Advance::default();
        advance.steps_done =
            usize::from(matches!(step, Step::CutOver | Step::CutOverAfterShutdown));
    }
    context.observe(job.live.clone());
    job.publish()?;
    let run = |step, method| import_by(&context, from, destination, (step, method), &job);
    let mut outcome = job.published(|| match &guard {
        Some(guard) => guard.run(&context, || run(step, method)),
        None => run(step, method),
    });
    let is_cancelled = outcome.is_err() && job.stop() == Some(Stop::Cancelled);
    if is_cancelled {
        *lock(&job.live.stop) = None;
        job.live.is_committed.store(true, std::sync::atomic::Ordering::Relaxed);
        outcome = if has_unfinished_import(job.control, name)? {
            job.published(|| {
                run(Step::Cancel, Method { comparison: Comparison::default(), ..method })
            })
        } else {
            Ok(Outcome::Cancelled)
        };
    }
    // A record without a volume is removed by the next command or server that finds it.
    if has_unfinished_import(job.control, name).unwrap_or(true) {
        lock(&job.live.advance).steps_done = 0;
        job.leave().ok();
    } else {
        job.record.remove_document(job.control).ok();
    }
    if is_cancelled && outcome.is_ok() {
        bail!("another command has cancelled the import into volume {name}");
    }
    outcome
}

/// The record of an earlier command, or else a new one.
fn record(context: &Context, destination: Destination<'_>, step: Step) -> anyhow::Result<Record> {
    let Destination { name, replace, .. } = destination;
    loop {
        let all = context.ask("read the operations", |control| Record::of(control, name))?;
        let (imports, others): (Vec<_>, Vec<_>) = all.into_iter().partition(Record::is_import);
        let is_in_the_way = |other: &&Record| {
            other.makes_volume() || other.is_running() && !other.has_outlived_cluster
        };
        if let Some(other) = others.iter().find(is_in_the_way).filter(|_| step != Step::Cancel) {
            return Err(in_the_way(other));
        }
        if let Some(earlier) = imports.first() {
            match earlier.update(&context.control, |document| document.is_cancelled = false)? {
                Some(record) => return Ok(record),
                None => continue,
            }
        }
        let mut record =
            Record::new(name, None, Entry::new(Operation::Import(Import { replace }), true));
        match record.stored.save(&context.control) {
            Err(error) if is_conflict(&error) => {}
            saved => return Ok(saved.map(|()| record)?),
        }
    }
}
