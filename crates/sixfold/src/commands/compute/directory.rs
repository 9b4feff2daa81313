//! An instance's directory: created, given to PostgreSQL's user, and named by a path that works everywhere.

use std::fs::{self, DirBuilder};
use std::io::{ErrorKind, Write as _};
use std::os::fd::IntoRawFd as _;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, lchown, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};

use system::private;
use system::privileges::{User, is_root};

/// The instance's copy of the preload library.
const SHIM: &str = "libsixfold_shim.so";
/// PostgreSQL does not start in a working directory longer than its `MAXPGPATH`, 1024.
const PATH_BYTES_MAX: usize = 1000;
/// The preload library builds paths in fixed buffers; a longer directory gets an alias.
const DIRECT_BYTES_MAX: usize = 404;
/// Where aliases are kept.
const ALIASES: &str = "/var/tmp";

/// Prepares the directory, drops root privileges and changes into it. Returns the paths by which the daemon and
/// PostgreSQL know the directory and the preload library.
pub(super) fn enter(
    dir: &Path,
    shim: &Path,
    user: &str,
    own_group_only: bool,
) -> anyhow::Result<(PathBuf, PathBuf)> {
    let dir = std::path::absolute(dir).context("cannot find the current directory")?;
    let length = dir.as_os_str().len();
    ensure!(
        length <= PATH_BYTES_MAX,
        "the path of --dir is {length} bytes long, and PostgreSQL supports at most {PATH_BYTES_MAX}; choose a shorter one"
    );
    private::create_passage(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    let dir = dir.canonicalize().with_context(|| format!("cannot find {}", dir.display()))?;
    take_shim(shim, &dir)?;
    if is_root() {
        let user = User::find(user)?;
        hand_over(&user, &dir)?;
        if own_group_only { user.become_without_keys() } else { user.become_for_good() }?;
    }
    private::tighten(&dir, private::INSTANCE);
    // The processes of an instance are found by their working directory.
    std::env::set_current_dir(&dir)
        .with_context(|| format!("cannot change directory to {}", dir.display()))?;
    // The path also travels in JSON, which has only UTF-8.
    let dir = match dir.to_str().is_some_and(|path| path.len() <= DIRECT_BYTES_MAX) {
        true => dir,
        false => alias(&dir, Path::new(ALIASES))?,
    };
    let shim = dir.join(SHIM);
    Ok((dir, shim))
}

/// A path to `dir` that still works after root has become `user`, even if that user cannot pass through its parents.
pub(super) fn keep_reachable(dir: PathBuf, user: &str) -> anyhow::Result<PathBuf> {
    if !is_root() || User::find(user)?.reaches(&dir) {
        return Ok(dir);
    }
    // Loaded once under its own name, which errors then show.
    tls::Credentials::load(&dir)?.check_own()?;
    let open = fs::File::open(&dir).with_context(|| format!("cannot open {}", dir.display()))?;
    Ok(format!("/proc/self/fd/{}", open.into_raw_fd()).into())
}

/// A short link to the directory. It is the same at every start, so that a restarted daemon finds its server.
fn alias(dir: &Path, aliases: &Path) -> anyhow::Result<PathBuf> {
    let hash = crc32c::crc32c(dir.as_os_str().as_encoded_bytes());
    let home = aliases.join(format!("sixfold-link-{hash:08x}"));
    let link = home.join("instance");
    let cannot = || format!("cannot create the link {} to {}", link.display(), dir.display());
    let or_exists = |made: std::io::Result<()>| match made {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        made => made.with_context(cannot),
    };
    // volatile: checked at every start, and made again
    or_exists(DirBuilder::new().mode(0o700).create(&home))?;
    // The preload library is loaded through the link, so no other user may be able to redirect it.
    let found = fs::symlink_metadata(&home).with_context(cannot)?;
    let is_private =
        found.uid() == rustix::process::geteuid().as_raw() && found.mode() & 0o022 == 0;
    ensure!(is_private, "{} belongs to another user; remove it", home.display());
    or_exists(symlink(dir, &link))?;
    ensure!(
        fs::read_link(&link).with_context(cannot)? == dir,
        "{} points to another instance; remove it, or choose another --dir",
        link.display()
    );
    tracing::info!(link = %link.display(), "--dir is long or not UTF-8; PostgreSQL uses a link to it");
    Ok(link)
}

/// Copies the preload library into the instance's directory: PostgreSQL's user can read it there,
/// and a rebuild does not change it under a running server. By renaming, because a server that
/// outlived its daemon still has the old file mapped; and only when it changed, because a full disk
/// must not keep the daemon from that server.
fn take_shim(shim: &Path, dir: &Path) -> anyhow::Result<()> {
    let (copy, draft) = (dir.join(SHIM), dir.join("libsixfold_shim.so.new"));
    let take = || {
        let (new, found) = (fs::read(shim)?, fs::symlink_metadata(&copy));
        if found.is_ok_and(|old| old.is_file() && old.len() == new.len() as u64)
            && fs::read(&copy).is_ok_and(|old| old == new)
        {
            return Ok(());
        }
        // The directory's user may have put a link there, which root must not follow.
        fs::remove_file(&draft).ok();
        // volatile: checked at every start, and made again
        let mut file = fs::File::create_new(&draft)?;
        file.set_permissions(fs::metadata(shim)?.permissions())?;
        file.write_all(&new)?;
        fs::rename(&draft, &copy)
    };
    take().with_context(|| format!("cannot copy {} to {}", shim.display(), copy.display()))
}

/// Gives the directory to PostgreSQL's user.
fn hand_over(user: &User, dir: &Path) -> anyhow::Result<()> {
    if !dir.parent().is_none_or(|parent| user.reaches(parent)) {
        bail!(
            "user {} cannot access {}; run `chmod o+x` on its parent directories, or choose another --dir",
            user.name,
            dir.display()
        );
    }
    user.own(dir)?;
    let copy = dir.join(SHIM);
    lchown(&copy, Some(user.uid), Some(user.gid))
        .with_context(|| format!("cannot change the owner of {} to {}", copy.display(), user.name))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn an_alias_is_stable_and_refused_where_others_could_redirect_it() {
        let aliases = tempfile::tempdir().expect("a directory");
        let of = |dir: &str| alias(Path::new(dir), aliases.path());
        let link = of("/one").expect("created");
        assert_eq!(fs::read_link(&link).expect("a link"), Path::new("/one"));
        assert_eq!(of("/one").expect("found"), link);
        assert_ne!(of("/two").expect("created"), link);
        let open = fs::Permissions::from_mode(0o777);
        fs::set_permissions(link.parent().expect("its directory"), open).expect("set");
        assert!(of("/one").is_err());
    }
}
