//! What an interrupted clone or restore leaves holds up neither waiting, nor health, nor a drain.

use anyhow::{Context as _, Result, ensure};
use registry::CreateSeeded;
use tests::{Cluster, Options};

#[test]
fn volumes_that_were_never_finished_hold_up_no_maintenance() -> Result<()> {
    let cluster = Cluster::up(Options::with(&["--spares"]))?;
    let control = registry::Client::new(&cluster.control_address()?);
    let main = control.volumes()?.into_iter().next().context("a volume")?;
    let engine = control.volume_with_engine(main.id)?.engine;
    // Their commands die before they have seeded any segment.
    for (name, source) in [("copy", Some(main.id)), ("old", None)] {
        control.create_seeded(&CreateSeeded {
            name: name.to_owned(),
            source,
            groups: 1,
            group_bytes: main.group_bytes,
            limit_bytes: None,
            engine: engine.clone(),
        })?;
    }
    cluster.sixfold(&["node", "wait", "--timeout=60s"])?;

    let node = main.groups[0].members[0].node.to_string();
    let drained = cluster.try_sixfold(&["node", "drain", &node])?;
    let said = String::from_utf8_lossy(&drained.stderr);
    ensure!(drained.status.success() && said.contains("still has copies of"), "{said}");
    ensure!(said.contains("copy.cloning"), "{said}");
    cluster.sixfold(&["node", "wait", "--timeout=60s"])?;

    let judged: Vec<_> = control.health()?.volumes.into_iter().map(|it| it.name).collect();
    ensure!(judged == ["main"], "{judged:?}");
    let findings = String::from_utf8(cluster.try_sixfold(&["doctor"])?.stdout)?;
    ensure!(findings.contains("every volume has 6 of 6 copies"), "{findings}");
    ensure!(findings.contains("failures: 0"), "{findings}");
    for name in ["copy.cloning", "old.restoring"] {
        ensure!(findings.contains(&format!("`sixfold volume delete {name}`")), "{findings}");
        cluster.sixfold(&["volume", "delete", name])?;
    }
    let findings = String::from_utf8(cluster.try_sixfold(&["doctor"])?.stdout)?;
    ensure!(!findings.contains(".cloning") && !findings.contains(".restoring"), "{findings}");
    Ok(())
}
