//! Pages that are restored from a backup equal those that the storage nodes served at that position, and a lazy
//! restore succeeds only if the nodes can read its backup.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use backup::bucket::Store;
use backup::restore::{lazy, target};
use backup::source::{LiveCluster, Reader};
use backup::{Location, Plan, Target, catalog};
use bytes::Bytes;
use link::Party;
use tests::Cluster;
use tests::cluster::PATIENCE;
use types::{GroupId, Lsn, PageKey};
use wire::Speaker;

/// The first byte of the key of PostgreSQL's settings, and of MariaDB's manifest.
const MARKED_KINDS: [u8; 2] = [0x02, 0x60];

/// Every page of a volume at one position, without those of log holds.
pub struct Pages {
    position: Lsn,
    pages: BTreeMap<(GroupId, PageKey), Bytes>,
}

/// Who restores, and how.
#[derive(Clone, Copy, Debug)]
pub enum Way {
    Eager,
    Lazy,
    /// A program that has only the library items of 0.2.0, and so no redo.
    EagerProgram,
    LazyProgram,
}

impl Way {
    pub const ALL: [Way; 4] = [Way::Eager, Way::Lazy, Way::EagerProgram, Way::LazyProgram];
}

impl Pages {
    /// Reads a volume, again if it is written meanwhile.
    pub fn of(cluster: &Cluster, name: &str) -> Result<Pages> {
        let begun = Instant::now();
        loop {
            match Pages::read(cluster, name) {
                Err(_) if begun.elapsed() < PATIENCE => {
                    std::thread::sleep(Duration::from_millis(200));
                }
                read => return read,
            }
        }
    }

    fn read(cluster: &Cluster, name: &str) -> Result<Pages> {
        let control = registry::Client::new(&cluster.control_address()?);
        let volume = control.volumes()?.into_iter().find(|volume| volume.name == name);
        let volume = volume.context("the volume")?;
        let (from, az_latency) = (Speaker::Control, Duration::ZERO);
        let party = Party { cluster: volume.cluster, from, az: None, az_latency };
        let mut reader = Reader::new(LiveCluster::new(control, party, volume.id))?;
        let groups = (0..reader.groups()).map(GroupId);
        groups.clone().try_for_each(|group| reader.survey(group).map(drop))?;
        let (position, mut pages) = (reader.durable.end, BTreeMap::new());
        for group in groups {
            let mut from = PageKey::MIN;
            while from != PageKey::MAX {
                let chunk = reader.scan(group, from, 4 << 20)?;
                ensure!(chunk.read_point == position, "volume {name} is being written");
                from = chunk.to;
                pages.extend(chunk.pages.into_iter().map(|(key, page)| ((group, key), page)));
            }
        }
        Ok(Pages { position, pages })
    }

    /// Restores their position of volume `main` into volume `name`, and compares.
    pub fn check_restore(&self, cluster: &Cluster, url: &str, way: Way, name: &str) -> Result<()> {
        let position = self.position.to_string();
        let command =
            |method| cluster.sixfold(&["restore", method, "--name", name, "--to-lsn", &position]);
        match way {
            Way::Eager => command("--eager").map(drop)?,
            Way::Lazy => command("--lazy").map(drop)?,
            Way::EagerProgram | Way::LazyProgram => self.run_program(cluster, url, way, name)?,
        }
        let restored = Pages::of(cluster, name)?;
        // Like a clone, a lazy restore marks the copy with a record of its own, in the next 64 KiB of log.
        let last = self.position.plus(if matches!(way, Way::Lazy) { 128 << 10 } else { 0 });
        let ends_there = (self.position..=last).contains(&restored.position);
        ensure!(ends_there, "{way:?} ends at {}", restored.position);
        let extra = restored.pages.keys().filter(|key| !self.pages.contains_key(key));
        let changed = self.pages.iter().filter(|(key, page)| restored.pages.get(key) != Some(page));
        let different: Vec<_> = changed.map(|(key, _)| key).chain(extra).take(10).collect();
        // The command marks the volume as a copy, in one page. So do the nodes, if they download that page.
        let is_mark =
            matches!(different[..], [(GroupId(0), key)] if MARKED_KINDS.contains(&key.0[0]));
        let is_right = match way {
            Way::Eager | Way::Lazy => is_mark,
            Way::EagerProgram => different.is_empty(),
            Way::LazyProgram => is_mark || different.is_empty(),
        };
        ensure!(is_right, "{way:?} to {position} differs in {different:?}");
        Ok(())
    }

    fn run_program(&self, cluster: &Cluster, url: &str, way: Way, name: &str) -> Result<()> {
        let bucket = Store::open(&url.parse::<Location>().map_err(anyhow::Error::msg)?)?;
        let engine = backup::Engine { commit_time: |_| None, restored_page: |_, page| page };
        let (index, target) = (catalog::find(&bucket, "main")?, Target::Lsn(self.position));
        let plan = Plan::new(&bucket, index, &target, engine, &mut |_, _, _| Ok(()))?;
        let control = registry::Client::new(&cluster.control_address()?);
        let restore = if matches!(way, Way::LazyProgram) { lazy::restore } else { target::restore };
        restore(&bucket, &plan, engine, &control, name, &mut |_, _, _| Ok(())).map(drop)
    }

    /// The same in every way; deletes the copies.
    pub fn check_restores(&self, cluster: &Cluster, url: &str) -> Result<()> {
        for way in Way::ALL {
            self.check_restore(cluster, url, way, "compared")?;
            cluster.sixfold(&["volume", "delete", "compared", "--force"])?;
        }
        Ok(())
    }
}

#[cfg(feature = "suites")]
mod full {
    use serde_json::Value;
    use tests::Options;
    use tests::hard::value;

    use super::*;
    use crate::backup::{amcheck, assert_refused, serve, wait_for_backup};

    /// Each is enough log for a save, once the volume is quiet.
    const ROUNDS: [&str; 5] = [
        "create table a as select n, repeat('a', 200) from generate_series(1, 60000) n; create index on a(n)",
        "create table b as select n, md5(n::text) from generate_series(1, 40000) n; update a set n = -n where n % 7 = 0",
        // A record that is stored in pieces.
        "select pg_logical_emit_message(true, 'large', repeat('m', 31000000)); delete from a where n > 40000",
        "truncate b; insert into b select n, 'b' from generate_series(1, 40000) n",
        "drop table b; update a set n = n + 1 where n % 3 = 0",
    ];

    #[test]
    fn every_way_restores_the_pages_of_positions_before_and_after_saves() -> Result<()> {
        let backups = tempfile::tempdir()?;
        let url = format!("file://{}", backups.path().display());
        let cluster = Cluster::up(Options::with(&["--backup", &url, "--group-size=32MB"]))?;
        wait_for_backup(&cluster, &[], |of| of["latest_time"].is_string())?;
        let (mut client, mut positions) = (cluster.connect()?, Vec::new());
        client.batch_execute("select pg_create_physical_replication_slot('held', true)")?;
        for round in ROUNDS {
            client.batch_execute(round)?;
            client.batch_execute("vacuum a")?;
            positions.push(Pages::of(&cluster, "main")?);
            // It is most likely beyond the last save now.
            let newest = positions.last().context("pushed")?;
            newest.check_restore(&cluster, &url, Way::Lazy, "early")?;
            cluster.sixfold(&["volume", "delete", "early", "--force"])?;
        }
        let sum: i64 = value(&mut client, "select sum(n) from a")?;
        let status = crate::backup::wait_for_save(&cluster, backups.path())?;
        assert_eq!(status["intervals"].as_array().map(Vec::len), Some(1), "a gap: {status:#}");
        positions.iter().try_for_each(|pages| pages.check_restores(&cluster, &url))?;

        let last = positions.last().context("pushed")?;
        last.check_restore(&cluster, &url, Way::EagerProgram, "served")?;
        let mut served = serve(&cluster, "served")?;
        assert_eq!(value::<i64>(&mut served, "select sum(n) from a")?, sum);
        amcheck(&mut served)
    }

    #[test]
    fn nodes_without_the_backups_key_get_an_eager_restore() -> Result<()> {
        let backups = tempfile::tempdir()?;
        let url = format!("file://{}", backups.path().join("bucket").display());
        let (secure, key) = (
            Cluster::up(Options::with(&["--backup", &url, "--secure"]))?,
            backups.path().join("key"),
        );
        // More than is restored eagerly in any case. A clone's base has all of it.
        secure.connect()?.batch_execute(
            "create table big as select n, repeat('x', 1000) from generate_series(1, 70000) n",
        )?;
        secure.sixfold(&["volume", "clone", "main", "source"])?;
        secure.sixfold(&["restore", "--volume=source", "--name=probe", "--lazy"])?;
        std::fs::copy(secure.data_dir().join("master.key"), &key)?;
        drop(secure);

        let plain = Cluster::up(Options::with(&["--backup=off"]))?;
        let key = key.to_str().context("a path in UTF-8")?;
        let restore =
            ["restore", "--from", &url, "--volume=source", "--master-key-file", key, "--name=x"];
        assert_refused(plain.try_sixfold(&[&restore[..], &["--lazy"]].concat())?, "no master key");
        let output = plain.try_sixfold(&[&restore[..], &["--json"]].concat())?;
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && said.contains("downloading everything first"), "{said}");
        assert_eq!(serde_json::from_slice::<Value>(&output.stdout)?["restored"]["lazy"], false);
        assert_eq!(value::<i64>(&mut serve(&plain, "x")?, "select count(*) from big")?, 70_000);
        Ok(())
    }
}
