//! A control process's own directory. With the embedded store it holds the records; with etcd only the name of
//! the cluster that they are of, so that records of another one, or none, are noticed before anything is done.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use env::{RealDisk, recipes};
use types::ClusterId;

use crate::store::meta::embedded;

const FILE: &str = "cluster";

/// See the module's description.
pub(crate) struct Home {
    /// Where the cluster is named; nowhere when the records are here.
    file: Option<PathBuf>,
}

impl Home {
    /// The directory of a control process whose records are in it.
    pub fn of_records(dir: &Path) -> anyhow::Result<Home> {
        ensure!(
            !dir.join(FILE).exists() || dir.join(embedded::FILE).exists(),
            "{} belongs to a control plane that uses etcd; pass --etcd, or choose another --dir",
            dir.display()
        );
        Ok(Home { file: None })
    }

    /// The directory of one whose records are elsewhere; created when missing.
    pub fn of_cluster(dir: &Path) -> anyhow::Result<Home> {
        ensure!(
            !dir.join(embedded::FILE).exists(),
            "{} contains an embedded control store; start without --etcd, or choose another \
             --dir",
            dir.display()
        );
        durable::create_dir_all(dir)
            .map_err(std::io::Error::from)
            .with_context(|| format!("cannot create the control directory {}", dir.display()))?;
        Ok(Home { file: Some(dir.join(FILE)) })
    }

    fn cluster(&self, file: &Path) -> anyhow::Result<Option<ClusterId>> {
        let found = recipes::read_all(&RealDisk, file)?;
        let parse = |text: Vec<u8>| {
            let text = String::from_utf8(text).ok()?;
            text.trim().parse().ok()
        };
        let unreadable = || {
            format!("{} does not contain a cluster id; remove it if it is damaged", file.display())
        };
        found.map(|text| parse(text).with_context(unreadable)).transpose()
    }

    /// Refuses records of another cluster, and none where there were some.
    pub fn check(&self, found: Option<ClusterId>, place: &str) -> anyhow::Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        match (self.cluster(file)?, found) {
            (Some(ours), Some(found)) if ours != found => bail!(
                "{place} holds the records of cluster {found}, but {} belongs to cluster {ours}; \
                 correct --etcd-prefix or --dir, or remove that file if the store was just recovered",
                file.display()
            ),
            (Some(ours), None) => bail!(
                "{place} holds no records, but {} belongs to cluster {ours}; correct --etcd-prefix or, \
                 if etcd has lost its data, run `sixfold control recover`",
                file.display()
            ),
            (None, Some(found)) => {
                tracing::info!(cluster = %found, place, "joining the cluster found in the control store");
                self.belong_to(found)
            }
            (Some(_), Some(_)) | (None, None) => Ok(()),
        }
    }

    /// Notes the cluster.
    pub fn belong_to(&self, cluster: ClusterId) -> anyhow::Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        if self.cluster(file)? == Some(cluster) {
            return Ok(());
        }
        Ok(durable::replace(file, format!("{cluster}\n"))?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_of_another_cluster_or_none_where_there_were_some_are_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        let home = Home::of_cluster(dir.path()).expect("new");
        home.check(None, "etcd").expect("a new cluster");
        home.check(Some(ClusterId(7)), "etcd").expect("one to belong to");
        home.check(Some(ClusterId(7)), "etcd").expect("the same");
        for (found, says) in [(Some(ClusterId(8)), "the records of cluster"), (None, "no records")]
        {
            let error = home.check(found, "etcd").expect_err("not ours").to_string();
            assert!(error.contains(says) && error.contains(&ClusterId(7).to_string()), "{error}");
        }
        assert!(Home::of_records(dir.path()).is_err());
        std::fs::write(dir.path().join(embedded::FILE), "").expect("written");
        assert!(Home::of_cluster(dir.path()).is_err());
        assert!(Home::of_records(dir.path()).is_ok());
    }
}
