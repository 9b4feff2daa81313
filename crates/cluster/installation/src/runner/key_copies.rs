//! Gives an instance private copies of the files that its parameters name and that only the group `ssl-cert` may read (rule V270).
//!
//! A cluster's own user is not in that group, since it could then read every cluster's key. Only administrators set parameters,
//! so they decide who gets which file. A cluster's superuser decides nothing: neither by `ALTER SYSTEM`, nor by a link.

use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use agent::Instance;
use anyhow::Context as _;
use compute::server::conf::unquoted;
use compute::server::key_copies::{copy_path, directory};
use durable::Access;
use system::private;
use system::privileges::User;

const FILE_BYTES_MAX: u64 = 16 << 20;
/// As many as the kernel follows.
const LINKS_MAX: usize = 40;
const READ: u32 = 0o4;
const SEARCH: u32 = 0o1;

/// One instance's copies.
pub(super) struct KeyCopies {
    /// The instance's directory.
    pub instance: PathBuf,
    pub user: User,
    /// The id of `ssl-cert`.
    pub group: u32,
}

impl KeyCopies {
    /// Whether the user needs the group for this access. `None` if that does not help, or if the user can change the entry.
    fn needs_group(&self, entry: &Metadata, access: u32) -> Option<bool> {
        let is_open_directory = entry.is_dir() && entry.mode() & 0o1002 == 0o0002;
        let by_group = |gid| entry.gid() == gid && (entry.mode() >> 3) & access != 0;
        if entry.uid() == self.user.uid || entry.gid() == self.user.gid || is_open_directory {
            return None;
        }
        if entry.mode() & access != 0 { Some(false) } else { by_group(self.group).then_some(true) }
    }

    /// The file that a path leads to, if the user could read it only as a member of the group.
    fn resolve(&self, source: &Path) -> Option<PathBuf> {
        let parts = |path: &Path| Vec::from_iter(path.iter().rev().map(ToOwned::to_owned));
        let (mut ahead, mut path) = (parts(source), PathBuf::new());
        let (mut links, mut needs_group) = (0, false);
        while let Some(part) = ahead.pop() {
            path.push(part);
            let entry = fs::symlink_metadata(&path).ok()?;
            needs_group |= self.needs_group(&entry, if entry.is_dir() { SEARCH } else { READ })?;
            if entry.is_symlink() && links < LINKS_MAX {
                ahead.extend(parts(&fs::read_link(&path).ok()?));
                path.pop();
                links += 1;
            } else if !entry.is_dir() {
                let is_file = entry.is_file() && entry.len() <= FILE_BYTES_MAX && ahead.is_empty();
                return (is_file && needs_group).then_some(path);
            }
        }
        None
    }

    /// Copies a file if it is such a one, and returns the copy. `changing` is called before an existing copy changes.
    fn copy(
        &self,
        source: &Path,
        changing: &dyn Fn() -> anyhow::Result<()>,
    ) -> anyhow::Result<Option<PathBuf>> {
        let Some(copy) = copy_path(&self.instance, source) else { return Ok(None) };
        let Some(file) = self.resolve(source) else { return Ok(None) };
        let content = fs::read(&file).with_context(|| format!("cannot read {}", file.display()))?;
        let known = fs::metadata(&copy).ok();
        let is_current = known.as_ref().is_some_and(|known| known.len() == content.len() as u64)
            && fs::read(&copy).is_ok_and(|known| known == content);
        if !is_current {
            known.map_or(Ok(()), |_| changing())?;
            let parent = copy.parent().unwrap_or(&copy);
            private::create_passage(parent)
                .with_context(|| format!("cannot create {}", parent.display()))?;
            durable::replace_as(
                &copy,
                content,
                Access::PRIVATE.user(self.user.uid).group(self.user.gid),
            )?;
            tracing::info!(file = %source.display(), copy = %copy.display(), "copied a file for an instance");
        }
        Ok(Some(copy))
    }

    /// The files that have a copy.
    fn sources(&self) -> anyhow::Result<Vec<PathBuf>> {
        let top = directory(&self.instance);
        let (mut ahead, mut sources) = (vec![top.clone()], Vec::new());
        while let Some(dir) = ahead.pop() {
            let entries = match fs::read_dir(&dir) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                entries => entries.with_context(|| format!("cannot list {}", dir.display()))?,
            };
            for path in entries.flatten().map(|entry| entry.path()) {
                if path.is_dir() {
                    ahead.push(path);
                } else {
                    sources.push(Path::new("/").join(path.strip_prefix(&top)?));
                }
            }
        }
        Ok(sources)
    }

    /// The instance with copies in place of the files that its parameters name.
    pub fn substitute(&self, instance: &Instance) -> anyhow::Result<Instance> {
        let mut instance = instance.clone();
        for value in instance.parameters.values_mut() {
            if let Some(copy) = self.copy(Path::new(unquoted(value)), &|| Ok(()))? {
                *value = copy.to_string_lossy().into_owned();
            }
        }
        Ok(instance)
    }

    /// Before a start: removes the copies that nothing names, and updates the others. `altered` is what the server's own
    /// settings name, if that is known. Those files are first copied only if the instance `had_group` until now.
    pub fn prepare(
        &self,
        instance: &Instance,
        altered: Option<Vec<PathBuf>>,
        had_group: bool,
    ) -> anyhow::Result<()> {
        check_key_exists(&instance.parameters)?;
        let known = self.sources()?;
        let mut wanted = BTreeSet::from_iter(altered.unwrap_or_else(|| known.clone()));
        wanted.retain(|source| had_group || known.contains(source));
        wanted.extend(instance.parameters.values().map(|value| PathBuf::from(unquoted(value))));
        let mut kept = BTreeSet::new();
        for source in &wanted {
            kept.extend(self.copy(source, &|| Ok(()))?);
        }
        let mut copies = known.iter().filter_map(|source| copy_path(&self.instance, source));
        Ok(copies.try_for_each(|copy| {
            if kept.contains(&copy) { Ok(()) } else { durable::remove_file(&copy) }
        })?)
    }

    /// Follows the files, which are replaced when a certificate is renewed.
    pub fn refresh(&self, changing: &dyn Fn() -> anyhow::Result<()>) -> anyhow::Result<()> {
        self.sources()?.iter().try_for_each(|source| self.copy(source, changing).map(drop))
    }
}

/// The server cannot look into the directory of a key, so it would report a missing one as forbidden.
fn check_key_exists(parameters: &registry::Parameters) -> anyhow::Result<()> {
    let value = |name: &str| parameters.get(name).map(|value| unquoted(value));
    let uses_tls = value("ssl").is_none_or(compute::server::settings::is_on);
    let key = value("ssl_key_file").map(Path::new).filter(|key| uses_tls && key.is_absolute());
    match key {
        Some(key) if key.try_exists().is_ok_and(|exists| !exists) => anyhow::bail!(
            "{} (ssl_key_file) does not exist on this host; copy it to every host, or reset that parameter",
            key.display()
        ),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, lchown, symlink};

    use super::*;

    const GROUP: u32 = 4242;
    const USER: u32 = 4243;

    #[test]
    fn a_missing_key_is_named_unless_tls_is_off() {
        let check = |pairs: &[(&str, &str)]| {
            let pairs = pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
            check_key_exists(&pairs.collect()).map_err(|error| error.to_string())
        };
        let missing = ("ssl_key_file", "/nonexistent/eu.key");
        assert!(check(&[missing]).is_err_and(|error| error.contains("does not exist")));
        assert_eq!(check(&[missing, ("ssl", "off")]), Ok(()));
        assert_eq!(check(&[("ssl_key_file", "server.key")]), Ok(()));
    }

    #[test]
    fn only_what_the_group_alone_may_read_is_copied_and_never_by_way_of_the_users_links()
    -> anyhow::Result<()> {
        if !system::privileges::is_root() {
            println!("skipped (no privilege): files of other users need root");
            return Ok(());
        }
        let scratch = tempfile::tempdir()?;
        let at = |name: &str| scratch.path().join(name);
        for (name, mode, user, group) in [
            ("./", 0o755, 0, 0),
            ("private/", 0o710, 0, GROUP),
            ("private/open", 0o644, 0, 0),
            ("own/", 0o755, USER, USER),
            ("key", 0o640, 0, GROUP),
            ("public", 0o644, 0, GROUP),
            ("roots", 0o600, 0, GROUP),
            ("others", 0o640, 0, 1),
        ] {
            if name.ends_with('/') {
                fs::create_dir_all(at(name))
            } else {
                fs::write(at(name), name)
            }?;
            fs::set_permissions(at(name), fs::Permissions::from_mode(mode))?;
            lchown(at(name), Some(user), Some(group))?;
        }
        for (link, target) in [
            ("link", "private/../key"),
            ("planted", "key"),
            ("own/link", "../key"),
            ("loop", "loop"),
            ("through", "own/link"),
        ] {
            symlink(target, at(link))?;
        }
        lchown(at("planted"), Some(USER), None)?;
        let user = User { name: USER.to_string(), uid: USER, gid: USER };
        let copies = KeyCopies { instance: at("db"), user, group: GROUP };
        let copy = |name| copies.copy(&at(name), &|| Ok(()));
        for name in [
            "public",
            "roots",
            "others",
            "planted",
            "own/link",
            "through",
            "loop",
            "private",
            "key/x",
            "own/../key",
        ] {
            assert_eq!(copy(name)?, None, "{name}");
        }
        for (name, content) in [("key", "key"), ("link", "key"), ("private/open", "private/open")] {
            let copy = copy(name)?.context(name)?;
            let found = fs::metadata(&copy)?;
            assert_eq!((found.uid(), found.mode() & 0o777), (USER, 0o600));
            assert_eq!(fs::read_to_string(copy)?, content);
        }
        assert_eq!(copies.sources()?.len(), 3);
        Ok(())
    }
}
