//! A backup in each format, as it was once written, restores to the pages that its volume had.
//!
//! `tests/format-N.txt` must never change once released. A new format gets a file of its own.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use backup::catalog::{find, request_snapshot};
use backup::restore::drill::check_objects;
use backup::restore::replay::replay;
use backup::verification::Verification;
use backup::{Plan, Target, Time};
use types::GroupId;

use crate::incremental::Rig;
use crate::simulation::{quiet, restore};
use crate::world::{ENGINE, Pages, Redo, Shared, VOLUME, World, apply};

fn target(text: &str) -> Target {
    match text.split_once('=') {
        Some(("time", time)) => Target::Time(time.parse().expect("a time")),
        Some(("lsn", position)) => Target::Lsn(position.parse().expect("a position")),
        Some((_, name)) => Target::Snapshot(name.to_owned()),
        None => Target::Latest,
    }
}

/// Where the restore ends, and a checksum of its pages.
fn result(shared: &Shared, target: &Target) -> String {
    let index = find(shared, "main").expect("a backup");
    let plan = Plan::new(shared, index, target, ENGINE, &mut quiet).expect("a plan");
    let result = result_of(shared, &plan);
    assert_eq!(result_of(shared, &plan.with_redo(Arc::new(Redo))), result, "{target}");
    result
}

fn result_of(shared: &Shared, plan: &Plan) -> String {
    let mut groups: BTreeMap<GroupId, Pages> = BTreeMap::new();
    let restored = replay(shared, plan, ENGINE, &mut quiet, &mut |record, _| {
        for (group, changes, body) in &record.parts {
            apply(groups.entry(*group).or_default(), changes, body);
        }
        Ok(())
    });
    restored.expect("restores");
    let mut sum = 0;
    for (group, pages) in &groups {
        for (key, page) in pages {
            sum = crc32c::crc32c_append(sum, &[&group.0.to_le_bytes(), &key.0[..], page].concat());
        }
    }
    format!("{}:{sum:08x}", plan.end)
}

#[test]
fn a_backup_in_format_1_restores() {
    check_fixture("tests/format-1.txt");
}

#[test]
fn a_backup_in_format_2_restores() {
    check_fixture("tests/format-2.txt");
}

#[test]
fn a_backup_in_format_3_restores() {
    check_fixture("tests/format-3.txt");
}

/// Puts a file's objects into the bucket, and returns its targets with their results. It has lines `object KEY HEX`,
/// `empty KEY` and `restores TARGET RESULT`.
pub fn load_fixture(shared: &Shared, path: &str) -> Vec<(String, String)> {
    let mut restores = Vec::new();
    for line in std::fs::read_to_string(path).expect("a fixture").lines() {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["object", key, hex] => {
                let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hexadecimal");
                let object: Vec<u8> = (0..hex.len() / 2).map(|at| byte(2 * at)).collect();
                shared.lock().objects.insert(key.to_owned(), object.into());
            }
            ["empty", key] => drop(shared.lock().objects.insert(key.to_owned(), Vec::new().into())),
            ["restores", to, expected] => restores.push((to.to_owned(), expected.to_owned())),
            _ => panic!("unknown line {line}"),
        }
    }
    restores
}

fn check_fixture(path: &str) {
    let shared = Shared(Mutex::new(World::default()));
    let restores = load_fixture(&shared, path);
    assert_eq!(restores.len(), 4);
    for (to, expected) in restores {
        assert_eq!(result(&shared, &target(&to)), expected, "{to}");
    }
    check_objects(&shared, &find(&shared, "main").expect("a backup"), &mut quiet).expect("intact");
    let drill = Verification::read(&shared, VOLUME).expect("readable").expect("recorded");
    assert_eq!(drill.passed, Some(Time(1)));
}

#[test]
#[ignore = "prints a new fixture"]
fn print_fixture() {
    let shared = Shared(Mutex::new(World::new(3)));
    let mut rig = Rig::new(&shared, Duration::from_secs(3600));
    (rig.tuning.grace, rig.tuning.page_entries) = (Duration::ZERO, 4);
    request_snapshot(&shared, VOLUME, "first", true).expect("requested");
    rig.steps(40);
    rig.crash(0);
    rig.steps(40);
    shared.lock().moving = false;
    Verification::record(&shared, VOLUME, Time(1), None).expect("recorded");
    let mut text = String::new();
    for (key, object) in &shared.lock().objects {
        match object.is_empty() {
            true => write!(text, "\nempty {key}").expect("a string"),
            false => write!(text, "\nobject {key} ").expect("a string"),
        }
        object.iter().for_each(|byte| write!(text, "{byte:02x}").expect("a string"));
    }
    let index = find(&shared, "main").expect("a backup");
    let image = index.images.last().expect("an image");
    let (time, lsn) = (
        format!("time={}", image.from.plus(image.through.since(image.from) / 2)),
        format!("lsn={}", image.consistent.plus(40)),
    );
    for to in ["latest", "snapshot=first", &time, &lsn] {
        restore(&shared, &index, &target(to)).expect("it agrees with the model");
        write!(text, "\nrestores {to} {}", result(&shared, &target(to))).expect("a string");
    }
    println!("{text}");
}
