//! The chart and the operator: rendered, on an API server without nodes, and on three nodes.

mod chart;
#[cfg(feature = "suites")]
mod etcd;
#[cfg(feature = "suites")]
mod front_ends;
#[cfg(feature = "suites")]
mod full;
mod reconcile;
mod without_nodes;

/// Checks that a command has failed with this text.
fn refused(outcome: anyhow::Result<String>, text: &str) -> anyhow::Result<()> {
    let said = outcome.map_err(|error| format!("{error:#}"));
    let output = said.as_ref().err().and_then(|error| error.split_once("` ended with "));
    anyhow::ensure!(
        output.is_some_and(|(_, output)| output.contains(text)),
        "expected `{text}`, not {said:?}"
    );
    Ok(())
}
