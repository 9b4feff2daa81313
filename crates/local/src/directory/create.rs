//! Creates a development cluster's directories, private to their owner.

use anyhow::Context as _;
use system::private;
use system::privileges::{User, is_root};

use super::layout::Layout;
use super::names::{CONTROL, OWN_BACKUP};
use super::saved::Saved;

/// Everybody on this machine; the endpoints listen nowhere else.
const HBA: &str = "host all all 127.0.0.1/32 trust\nhost replication all 127.0.0.1/32 trust\n";

impl Layout {
    /// Makes the directories, and existing ones private.
    pub(crate) fn create(&self) -> anyhow::Result<()> {
        private::create_passage(&self.dir)
            .with_context(|| format!("cannot create {}", self.dir.display()))?;
        for dir in [self.run(), self.logs(), self.dir.join("nodes")] {
            durable::create_dir_all(&dir)?;
        }
        private::tighten_entries(
            &self.dir,
            &["dev.json", "run", "log", "nodes", CONTROL, OWN_BACKUP],
        );
        private::tighten_passage(&self.dir);
        Ok(())
    }
}

impl Saved {
    /// Makes the instances' directory, with what all of them need there.
    pub(crate) fn create_instances(&self) -> anyhow::Result<()> {
        private::create_passage(&self.instances)
            .with_context(|| format!("cannot create {}", self.instances.display()))?;
        private::tighten_passage(&self.instances);
        let hba = self.hba();
        if !hba.exists() {
            durable::replace(&hba, HBA)?;
        }
        // A link leads to a file of the user's, which stays as it is.
        if !hba.is_symlink() {
            if is_root() {
                User::find("postgres")?.own_one(&hba)?;
            }
            private::tighten_entries(&self.instances, &["pg_hba.conf"]);
        }
        Ok(())
    }
}
