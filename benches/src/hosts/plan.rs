//! What is measured: the systems, and the workloads with the disks that they run on.

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use super::Arguments;
use super::throttle::DiskLimits;
use super::workload::Workload;

/// The bandwidth of every limited disk.
const BYTES_PER_SECOND: u64 = 60 << 20;
/// The limited disk of the workloads that write.
pub(crate) const SLOW_DISK: DiskLimits = DiskLimits { operations: 500, bytes: BYTES_PER_SECOND };

/// A system, and how it is spread over hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Layout {
    /// A stock primary and two standbys or replicas, on three hosts.
    Stock,
    /// Sixfold's writer on one host, and its storage nodes on three more.
    Separate,
    /// Sixfold's storage nodes, its writer and a replica on three hosts, with backup.
    Shared,
}

impl Layout {
    pub fn name(self) -> &'static str {
        match self {
            Layout::Stock => "stock",
            Layout::Separate => "separate",
            Layout::Shared => "shared",
        }
    }

    pub(super) fn runs(self, case: Case) -> bool {
        self != Layout::Shared || matches!(case, Case::Tpcb | Case::Mix)
    }
}

/// A workload on disks of one speed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Case {
    /// TPC-B, with 500 IOPS for each host.
    Tpcb,
    /// A mix of reads and writes like sysbench's, with 500 IOPS.
    Mix,
    /// Point reads, with 1,500 IOPS.
    Point,
    /// TPC-B, with no limit on the disks.
    FastDisk,
}

impl Case {
    pub fn title(self) -> &'static str {
        match self {
            Case::Tpcb => "TPC-B, 500 IOPS",
            Case::Mix => "Read-write mix, 500 IOPS",
            Case::Point => "Point reads, 1,500 IOPS",
            Case::FastDisk => "TPC-B, unlimited disks",
        }
    }

    pub fn workload(self) -> Workload {
        match self {
            Case::Tpcb | Case::FastDisk => Workload::Tpcb,
            Case::Mix => Workload::Mix,
            Case::Point => Workload::Point,
        }
    }

    /// Reads what a server that has run this for long would have cached.
    pub fn prewarming(self, arguments: &Arguments) -> String {
        let in_memory = self.workload().prewarming(arguments);
        match self {
            // Sixfold's cache on the disk would have the whole table.
            Case::FastDisk => format!("select pg_prewarm('accounts', 'read'); {in_memory}"),
            _ => in_memory,
        }
    }

    pub fn writes(self) -> bool {
        self != Case::Point
    }

    pub fn limits(self) -> Option<DiskLimits> {
        match self {
            Case::Tpcb | Case::Mix => Some(SLOW_DISK),
            Case::Point => Some(DiskLimits { operations: 1500, ..SLOW_DISK }),
            Case::FastDisk => None,
        }
    }
}

/// One measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Run {
    pub layout: Layout,
    pub case: Case,
    /// `None` for a short trial of a `commit_delay`.
    pub round: Option<u32>,
    /// In microseconds.
    pub commit_delay: u32,
}
