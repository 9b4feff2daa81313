//! Keeps a volume of PostgreSQL 17 or older on one processor architecture (rule D410).

use anyhow::ensure;
use bytes::Bytes;
use pgwal::Version;

use crate::catalog::changes::Draft;
use crate::catalog::mirror::{Catalog, file};

const IS_CHAR_SIGNED: bool = std::ffi::c_char::MIN != 0;

impl Catalog {
    /// Notes that the database was created on this host, or found fit for it.
    #[doc(hidden)]
    pub fn record_architecture(&mut self, draft: &mut Draft) {
        if !IS_CHAR_SIGNED {
            self.put_file(draft, file::UNSIGNED_CHAR, Bytes::from_static(&[1]));
        }
    }

    pub(crate) fn check_architecture(&self) -> anyhow::Result<()> {
        let (version, is_signed) =
            (self.dialect().version, self.file(file::UNSIGNED_CHAR).is_none());
        let is_empty = self.file(file::CONTROL_TEMPLATE).is_none();
        let name = if is_signed { "x86-64" } else { "arm64" };
        ensure!(
            is_empty || version >= Version::V18 || is_signed == IS_CHAR_SIGNED,
            "this PostgreSQL {version} database was created on {name}, and its indexes could give wrong results on this host; \
             use an {name} host, where you can upgrade it to PostgreSQL 18, or move it with `sixfold import --logical`"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use types::GroupId;

    use super::*;
    use crate::bootstrap::datadir::{Contents, Skeleton};

    fn lay_out(mark: impl Fn(&mut Catalog, &mut Draft)) -> anyhow::Result<()> {
        let (mut catalog, mut draft) = (Catalog::new(1 << 30, [GroupId(0)]), Draft::new());
        catalog.put_file(&mut draft, file::CONTROL_TEMPLATE, Bytes::from_static(b"counts as 15"));
        mark(&mut catalog, &mut draft);
        let contents = Contents {
            control: Vec::new(),
            wal: Vec::new(),
            histories: Vec::new(),
            configuration: String::new(),
            auto_configuration: String::new(),
            authentication: String::new(),
            signal: "standby.signal",
        };
        let directory = tempfile::tempdir()?;
        Skeleton::begin(directory.path())?.finish(&catalog, &contents, &mut |_, _, _| Ok(()))
    }

    #[test]
    fn only_the_architecture_that_created_a_database_gets_its_data_directory() {
        lay_out(Catalog::record_architecture).expect("created here");
        let of_x86 = lay_out(|_, _| {});
        let of_arm =
            lay_out(|catalog, draft| catalog.put_file(draft, file::UNSIGNED_CHAR, vec![1].into()));
        let (own, foreign, name) = if cfg!(target_arch = "x86_64") {
            (of_x86, of_arm, "arm64")
        } else {
            (of_arm, of_x86, "x86-64")
        };
        own.expect("the same architecture");
        let refusal = foreign.expect_err("the other one").to_string();
        assert!(refusal.contains(&format!("created on {name}")), "{refusal}");
    }
}
