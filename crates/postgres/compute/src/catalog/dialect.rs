//! The volume's PostgreSQL version and whether it has data checksums, as its first `pg_control` says.

use pgwal::{ControlFile, Dialect};

use crate::catalog::mirror::{Catalog, file};

impl Catalog {
    /// The dialect of the volume's WAL; the default while the volume holds no database.
    #[must_use]
    pub fn dialect(&self) -> Dialect {
        let template = self.file(file::CONTROL_TEMPLATE);
        let control = template.and_then(|bytes| ControlFile::decode_any(bytes).ok());
        control.map(|control| control.dialect()).unwrap_or_default()
    }
}
