//! What a volume holds: its tablespaces with the groups of their extents, and its other files. Pure.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use daemon::ExtentAllocator;
use daemon::activation::Stamp;
use innodb::Flavor;
use innodb::keys::Key;
use innodb::log::PageId;
use innodb::mysql::Counters;
use innodb::mysql::log::{Position, Record, Records};
use innodb::page::PAGE_BYTES;
use mysql_seam::binlog_number;
use registry::VolumeInfo;
use serde::{Deserialize, Serialize};
use types::{GroupId, PageKey};

use crate::dialect;

/// The path of a tablespace whose redo has begun before the server has written to its file.
pub const UNNAMED: &[u8] = b"#unnamed";
/// The group of the catalog and of all files that are not tablespaces.
pub const FIRST_GROUP: GroupId = GroupId(0);

pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The content of [`Key::Manifest`], as JSON.
#[derive(Clone, Serialize, Deserialize)]
pub struct Manifest {
    /// The version of the layout that `innodb::keys` and `innodb::body` describe. Each server has its own.
    pub format: u32,
    pub extent_pages: u32,
    /// The password with which replicas of release 0.2.0 read the writer's binary log.
    pub replica_password: String,
    /// The mark that a restore or a clone leaves, and the first writer replaces with a stamp (rule M10).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_new_copy: bool,
    /// The first writer is to forget the server from which the volume was imported.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_import: bool,
    /// Whether the volume is an inactive copy. Earlier releases store none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stamp: Option<Stamp>,
    /// The release series that the system tables are for. Earlier releases store none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub series: Option<String>,
    /// The writer runs without a binary log, and the volume has none (rule M25).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_no_binlog: bool,
    /// The value of the dialect's permanent option, if the database was made with one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub permanent: Option<String>,
    /// A writer has run with the dialect's inherited switch on, and none has turned it off since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_inherited_switch: bool,
}

impl Manifest {
    pub fn series(&self) -> &str {
        self.series.as_deref().unwrap_or("10.11")
    }

    /// The options with which a server must start on this database, also on a copy that has no parameters.
    pub fn needed_options(&self) -> Vec<String> {
        let known = &dialect::of_version(self.series()).options;
        let permanent = known.permanent.zip(self.permanent.as_deref());
        let inherited = known.inherited.zip(self.has_inherited_switch.then_some("ON"));
        permanent
            .into_iter()
            .chain(inherited)
            .map(|(name, value)| format!("--{name}={value}"))
            .collect()
    }
}

/// A manifest that cannot be read is left to the writer, which refuses it.
fn edited(
    manifest: Bytes,
    edit: impl FnOnce(&mut serde_json::Map<String, serde_json::Value>),
) -> Bytes {
    let Ok(serde_json::Value::Object(mut fields)) = serde_json::from_slice(&manifest) else {
        return manifest;
    };
    edit(&mut fields);
    serde_json::Value::Object(fields).to_string().into()
}

/// A volume's manifest with the mark of a new copy.
#[must_use]
pub fn marked(manifest: Bytes) -> Bytes {
    edited(manifest, |fields| _ = fields.insert("is_new_copy".to_owned(), true.into()))
}

/// The same for a finished import.
#[must_use]
pub fn imported(manifest: Bytes) -> Bytes {
    edited(marked(manifest), |fields| _ = fields.insert("is_import".to_owned(), true.into()))
}

/// The manifest of a volume that takes the place of this one. If this is active, so is that.
#[must_use]
pub fn upgraded(manifest: Bytes) -> Bytes {
    let is_active =
        |stamp: &serde_json::Value| Stamp::deserialize(stamp).is_ok_and(|stamp| stamp.is_active());
    edited(manifest, |fields| fields.retain(|name, value| name != "stamp" || !is_active(value)))
}

#[derive(Clone, Copy)]
pub struct Extent {
    pub group: GroupId,
    /// Up to its highest page in use.
    pages: u32,
}

#[derive(Default)]
pub struct Space {
    pub path: Vec<u8>,
    pub extents: BTreeMap<u32, Extent>,
}

pub struct Catalog {
    /// `None` until the volume holds a whole database.
    pub manifest: Option<Manifest>,
    pub flavor: Flavor,
    pub spaces: BTreeMap<u32, Space>,
    /// MySQL's, by table, each with the position of its last record in the running server's log (`innodb` I8).
    pub counters: BTreeMap<u64, (Counters, Position)>,
    /// File numbers by path.
    pub files: BTreeMap<Vec<u8>, u64>,
    pub next_file: u64,
    /// The files that a data directory is built without.
    pub left_out: fn(&[u8]) -> bool,
    /// How many nodes the volume is on, once a writer has said so.
    pub(crate) nodes: usize,
    allocator: ExtentAllocator,
    /// Pages in each group.
    filled: BTreeMap<GroupId, u64>,
}

impl Catalog {
    /// The catalog of an empty volume.
    pub fn new(volume: &VolumeInfo) -> Catalog {
        let group = volume.group_bytes / PAGE_BYTES as u64;
        Catalog {
            manifest: None,
            flavor: Flavor::default(),
            spaces: BTreeMap::new(),
            counters: BTreeMap::new(),
            files: BTreeMap::new(),
            next_file: 0,
            left_out: |_| false,
            nodes: 0,
            allocator: ExtentAllocator { group, extent: (group / 8).clamp(8, 1024) },
            filled: volume.groups.iter().map(|group| (GroupId(group.id), 0)).collect(),
        }
    }

    /// Takes an entry from storage. They come in key order.
    pub fn load(&mut self, key: &PageKey, content: &[u8]) -> anyhow::Result<()> {
        match Key::decode(key) {
            Some(Key::Manifest) => {
                let manifest: Manifest = serde_json::from_slice(content)?;
                let Manifest { format, extent_pages, .. } = manifest;
                let known = dialect::ALL
                    .into_iter()
                    .find(|dialect| dialect.format == format && extent_pages > 0);
                self.flavor = known
                    .with_context(|| format!("the volume has MySQL format {format}, which this version cannot read; upgrade Sixfold"))?
                    .flavor;
                self.allocator.extent = extent_pages.into();
                self.manifest = Some(manifest);
            }
            Some(Key::Space(id)) => self.spaces.entry(id).or_default().path = checked(content)?,
            Some(Key::Extent(id, number)) => {
                let group = GroupId(u32::from_le_bytes(content.try_into()?));
                let space = self.spaces.get_mut(&id).context("an extent has no tablespace")?;
                space.extents.insert(number, Extent { group, pages: 0 });
            }
            Some(Key::File(file)) => {
                self.files.insert(checked(content)?, file);
                self.next_file = file + 1;
            }
            _ => bail!("unknown catalog key {key}"),
        }
        Ok(())
    }

    /// Takes a table's counters from storage.
    pub fn load_counters(&mut self, content: &[u8]) -> anyhow::Result<()> {
        for record in Records::new(content) {
            let Record::Counter(counter) = record? else { bail!("a table's counters are damaged") };
            self.counters.entry(counter.table).or_default().0.add(counter);
        }
        Ok(())
    }

    /// Whether its writer keeps a binary log.
    pub fn has_binlog(&self) -> bool {
        self.manifest.as_ref().is_none_or(|manifest| !manifest.has_no_binlog)
    }

    /// The binary logs, oldest first: each one's number and file.
    pub fn binlogs(&self) -> Vec<(u64, u64)> {
        let named = self.files.range(b"binlog.".to_vec()..b"binlog/".to_vec());
        let mut found: Vec<_> =
            named.filter_map(|(path, file)| Some((binlog_number(path)?, *file))).collect();
        found.sort_unstable();
        found
    }

    /// Whether a loaded extent is in a group that was added after the volume's record was read.
    pub fn has_unknown_group(&self) -> bool {
        self.spaces
            .values()
            .flat_map(|space| space.extents.values())
            .any(|extent| !self.has_group(extent.group))
    }

    pub fn extent_pages(&self) -> u32 {
        self.allocator.extent as u32
    }

    /// `None` for a page that no record has named.
    pub fn group_of(&self, id: PageId) -> Option<GroupId> {
        let extent = self.spaces.get(&id.space)?.extents.get(&(id.page / self.extent_pages()))?;
        Some(extent.group)
    }

    /// The group for a change to a page, and the key of its extent if that is new. `None` if the tablespace is gone.
    pub fn place(&mut self, id: PageId) -> Option<(GroupId, Option<Key>)> {
        let (number, pages) = (id.page / self.extent_pages(), id.page % self.extent_pages() + 1);
        let mut new = None;
        let extent = self.spaces.get_mut(&id.space)?.extents.entry(number).or_insert_with(|| {
            new = Some(Key::Extent(id.space, number));
            Extent { group: self.allocator.place_on(self.nodes, &self.filled), pages: 0 }
        });
        if pages > extent.pages {
            *self.filled.entry(extent.group).or_default() += u64::from(pages - extent.pages);
            extent.pages = pages;
        }
        Some((extent.group, new))
    }

    /// Counts a loaded tablespace's extents as used, up to its size.
    pub fn note_size(&mut self, space: u32, pages: u32) {
        let step = self.extent_pages();
        let extents = self.spaces.get(&space).into_iter().flat_map(|space| space.extents.keys());
        let starts: Vec<u32> = extents.map(|number| number * step).collect();
        for start in starts.into_iter().filter(|start| *start < pages) {
            self.place(PageId { space, page: start.saturating_add(step).min(pages) - 1 });
        }
    }

    pub fn remove_space(&mut self, id: u32) -> Option<Space> {
        let space = self.spaces.remove(&id)?;
        for extent in space.extents.values() {
            *self.filled.entry(extent.group).or_default() -= u64::from(extent.pages);
        }
        Some(space)
    }

    pub fn groups(&self) -> Vec<GroupId> {
        self.filled.keys().copied().collect()
    }

    pub fn add_group(&mut self, group: GroupId) {
        self.filled.entry(group).or_default();
    }

    pub fn has_group(&self, group: GroupId) -> bool {
        self.filled.contains_key(&group)
    }

    pub fn wants_group(&self) -> bool {
        self.allocator.wants_group_on(self.nodes, &self.filled)
    }

    pub fn live_bytes(&self) -> u64 {
        self.filled.values().sum::<u64>() * PAGE_BYTES as u64
    }
}

/// Whether a path stays inside the data directory.
pub fn is_inside(path: &[u8]) -> bool {
    let mut parts = path.strip_suffix(b"/").unwrap_or(path).split(|byte| *byte == b'/');
    parts.all(|part| !matches!(part, b"" | b"." | b"..") && !part.contains(&0))
}

fn checked(path: &[u8]) -> anyhow::Result<Vec<u8>> {
    ensure!(is_inside(path), "the catalog has the invalid path `{}`", path.escape_ascii());
    Ok(path.to_vec())
}
