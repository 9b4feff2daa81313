//! Tests of the development cluster's directory.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use admin::engines::EngineRef;

use super::layout::Layout;
use super::saved::{FORMAT, Saved};
use super::saved_duration::Milliseconds;

pub(crate) fn layout() -> (tempfile::TempDir, Layout) {
    let dir = tempfile::tempdir().expect("a directory");
    let layout = Layout::new(dir.path()).expect("absolute");
    (dir, layout)
}

pub(crate) fn fresh(layout: &Layout) -> Saved {
    Saved { instances: layout.dir.join("instances"), ..saved() }
}

/// A cluster that never ran.
pub(crate) fn saved() -> Saved {
    Saved {
        format: FORMAT,
        version: "0".to_owned(),
        engine: EngineRef::default(),
        regions: Default::default(),
        port: 6000,
        addresses: BTreeMap::new(),
        http: BTreeMap::new(),
        instances: PathBuf::from("instances"),
        group_size: Some(8 << 20),
        cache_size: None,
        cache_limit: None,
        write_forwarding: false,
        az_latency: Milliseconds::default(),
        spares: false,
        replace_after: None,
        replace_slow_after: None,
        replicas: BTreeMap::new(),
        through: BTreeMap::new(),
        settings: BTreeMap::new(),
        master_key: None,
        locale: BTreeMap::new(),
        backup: None,
        backup_retention: None,
        served: BTreeMap::new(),
        tls: false,
        secure: false,
        api: None,
        cluster: None,
        main_id: None,
        pending: Default::default(),
        failed_writer: None,
    }
}

#[test]
fn addresses_are_distinct_and_stay_the_same() {
    let (_dir, layout) = layout();
    let mut saved = fresh(&layout);
    saved.assign_addresses().expect("free ports");
    let all: BTreeSet<_> = saved.addresses.values().chain(saved.http.values()).collect();
    assert_eq!(all.len(), 8 + 8);
    layout.save(&saved).expect("written");
    let mut again = layout.load().expect("readable").expect("there");
    again.assign_addresses().expect("free ports");
    assert_eq!(again, saved);
}

#[test]
fn another_format_and_another_directory_are_refused() {
    let (_dir, layout) = layout();
    assert!(layout.load().expect("empty").is_none());
    fs::write(layout.dir.join("precious"), "x").expect("written");
    let error = layout.load().expect_err("not ours").to_string();
    assert!(error.contains("not empty"), "{error}");
    fs::write(layout.saved_file(), "{\"format\": 99}").expect("written");
    let error = layout.load().expect_err("another version").to_string();
    assert!(error.contains("format 99"), "{error}");
    fs::write(layout.saved_file(), "{\"format\": 1, ").expect("written");
    let error = layout.load().expect_err("cut short").to_string();
    assert!(error.contains("damaged"), "{error}");
    let error = Layout::new(&layout.saved_file()).and_then(|file| file.load());
    let error = error.expect_err("a file").to_string();
    assert!(error.contains("choose another"), "{error}");
}

#[test]
fn an_earlier_releases_log_gets_its_instances_name_and_keeps_its_own() -> std::io::Result<()> {
    let (_dir, layout) = layout();
    std::fs::create_dir_all(layout.logs())?;
    let [old, new] = ["writer.log", "local-1.log"].map(|name| layout.logs().join(name));
    std::fs::write(&old, "earlier")?;
    for daemon in ["writer", "writer", "orders-1"] {
        layout.link_log(daemon)?;
    }
    assert_eq!(layout.log("writer"), new);
    assert_eq!([std::fs::read_to_string(old)?, std::fs::read_to_string(new)?], ["earlier"; 2]);
    assert_eq!(std::fs::read_dir(layout.logs())?.count(), 2);
    Ok(())
}
