//! The two servers' InnoDBs, for code that handles pages without knowing whose they are.

use crate::error::Result;
use crate::log::PageId;
use crate::{mysql, page};

/// Whose InnoDB has written a volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Flavor {
    /// That of MariaDB 10.11 and 11.8.
    #[default]
    Mariadb,
    /// That of MySQL 8.4 and 9.7.
    Mysql,
}

/// MySQL's undo tablespaces and its dictionary have ids from here on.
const MYSQL_OWN_SPACES: u32 = 0xf000_0000;

impl Flavor {
    /// For a series or a release, such as `8.4` or `10.11.18`.
    #[must_use]
    pub fn of_version(version: &str) -> Flavor {
        match version.split('.').next() {
            Some("8" | "9") => Flavor::Mysql,
            _ => Flavor::Mariadb,
        }
    }

    /// Whether this is a whole, uncompressed page with the right checksum.
    #[must_use]
    pub fn is_sealed(self, content: &[u8]) -> bool {
        match self {
            Flavor::Mariadb => page::is_sealed(content),
            Flavor::Mysql => mysql::page::is_sealed(content),
        }
    }

    /// Sets the checksum of a page from storage.
    ///
    /// # Errors
    /// When it is not the page `id`.
    pub fn seal(self, id: PageId, content: &mut [u8]) -> Result<()> {
        match self {
            Flavor::Mariadb => page::seal(id, content),
            Flavor::Mysql => mysql::page::seal(id, content),
        }
    }

    /// The pages that a tablespace's file must have, from its first page.
    ///
    /// # Errors
    /// When the tablespace's format is not supported.
    pub fn file_pages(self, first_page: &[u8]) -> Result<u32> {
        match self {
            Flavor::Mariadb => page::space_pages(first_page),
            Flavor::Mysql => mysql::page::file_pages(first_page),
        }
    }

    /// The first offset at which a page that the server has written differs from storage's, of those that must be equal.
    #[must_use]
    pub fn difference(self, written: &[u8], stored: &[u8]) -> Option<usize> {
        match self {
            Flavor::Mariadb => (0..written.len()).find(|at| written.get(*at) != stored.get(*at)),
            Flavor::Mysql => mysql::page::difference(written, stored),
        }
    }

    /// Whether storage keeps this page although it is free, so that its content means nothing. `read` gets another page.
    pub fn is_leftover(self, id: PageId, read: impl FnOnce(PageId) -> Vec<u8>) -> bool {
        self == Flavor::Mysql && mysql::page::is_free(id, &read(mysql::page::descriptor_of(id)))
    }

    /// The highest LSN in a page. The log must begin above it.
    #[must_use]
    pub fn highest_lsn(self, content: &[u8]) -> u64 {
        // MySQL notes the end of its log in the first page when it shuts down.
        const SHUTDOWN_AT: usize = 26;
        let is_first = page::identity(content) == PageId { space: 0, page: 0 };
        let shutdown =
            (self == Flavor::Mysql && is_first).then(|| page::word(content, SHUTDOWN_AT));
        page::lsn(content).max(shutdown.map_or(0, u64::from_be_bytes))
    }

    /// Whether the server needs room in this tablespace even to delete rows or tables.
    #[must_use]
    pub fn is_own_space(self, space: u32) -> bool {
        space == 0 || self == Flavor::Mysql && space >= MYSQL_OWN_SPACES
    }
}
