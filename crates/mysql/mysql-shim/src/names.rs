//! The exported calls that take paths.

use std::ffi::{CStr, c_char, c_int};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use interpose::{export, raw};
use libc::{AT_FDCWD, mode_t};
use mysql_seam::Event;
use mysql_seam::checksums::FileChecksums;
use mysql_seam::files::{is_reserved, is_reserved_database};

use crate::checked::{CheckedFile, Opened};
use crate::descriptors::{self, Content, Kind};
use crate::paths::{self, Place, classify};
use crate::sessions::refusals;
use crate::shim::{self, Shim};
use crate::space::Space;
use crate::support::{Outcome, fatal, lock, outcome, to_c};

/// The shim and the meaning of a path, in the server's process.
///
/// # Safety
/// `path` is null or a terminated string.
unsafe fn place(at: c_int, path: *const c_char) -> Option<(&'static Shim, Place)> {
    let shim = shim::get().filter(|_| !path.is_null())?;
    // SAFETY: the caller's promise.
    Some((shim, classify(shim, at, unsafe { CStr::from_ptr(path) })))
}

unsafe fn open_here(path: *const c_char, flags: c_int, mode: mode_t) -> c_int {
    // SAFETY: the caller's promises are passed on.
    unsafe { open_at(AT_FDCWD, path, flags, mode) }
}

/// What a fortified build calls when it has no mode to pass.
unsafe fn open_existing(path: *const c_char, flags: c_int) -> c_int {
    // SAFETY: the caller's promises are passed on.
    unsafe { open_at(AT_FDCWD, path, flags, 0) }
}

unsafe fn open_at(at: c_int, path: *const c_char, flags: c_int, mode: mode_t) -> c_int {
    let open = |kind: Option<Kind>| -> Outcome {
        // The cache reads into unaligned buffers.
        let mut flags = if kind.is_some() { flags & !libc::O_DIRECT } else { flags };
        if matches!(kind, Some(Kind::Carried(..) | Kind::Checked(_))) {
            flags &= !libc::O_APPEND;
            // A write into a part of a block reads the rest.
            if flags & libc::O_ACCMODE == libc::O_WRONLY {
                flags = (flags & !libc::O_ACCMODE) | libc::O_RDWR;
            }
        }
        // SAFETY: the caller's promise about `path`.
        let fd = outcome(unsafe { raw::openat(at, path, flags, mode) })?;
        descriptors::set(fd as c_int, kind);
        Ok(fd)
    };
    // SAFETY: the caller's promise about `path`.
    let found = (flags & libc::O_PATH == 0).then(|| unsafe { place(at, path) }).flatten();
    let Some((shim, place)) = found else { return to_c(open(None)) };
    if flags & libc::O_TMPFILE == libc::O_TMPFILE {
        return to_c(open(Some(crate::temporary::unnamed())));
    }
    let creates = flags & libc::O_CREAT != 0;
    let writes = creates || flags & libc::O_ACCMODE != libc::O_RDONLY;
    if is_output(flags, mode == shim.dialect.export_mode) {
        return to_c(match place {
            Place::Outside => open(None),
            // The volume may have a file of this name. What is written to it now is not followed.
            Place::Carried(name) if !is_reserved(&name) => {
                open(None).inspect(|_| shim.files.remove(&name))
            }
            _ => Err(refuse_name()),
        });
    }
    if let (true, Place::Carried(name)) = (creates, &place) {
        if let Some(why) = (shim.dialect.refusal_of_file)(name) {
            return to_c(Err(refusals::refuse(1235, why)));
        }
        crate::missing::check_carried(shim, name);
    }
    let result = to_c(match place {
        Place::Refused if writes => Err(libc::EPERM),
        Place::Outside | Place::Refused => open(None),
        Place::Log => open(Some(Kind::Log)),
        Place::LogSegment => open(Some(Kind::LogSegment)),
        Place::Space(name) if creates => {
            // SAFETY: `place` has checked that it is not null.
            create_space(shim, unsafe { CStr::from_ptr(path) }, name, &open)
        }
        Place::Space(name) => match lock(&shim.cache.spaces).get(&name) {
            Some(space) => open(Some(Kind::Space(Arc::clone(space)))),
            // A file that was copied in, for IMPORT TABLESPACE, has no redo.
            None => Err(libc::ENOENT),
        },
        Place::Carried(name) if writes => open_to_write(shim, &name, false, flags, &open),
        Place::Temporary(name) if writes => open_to_write(shim, &name, true, flags, &open),
        Place::Carried(name) | Place::Temporary(name) => match shim.files.get(&name) {
            Some(file) => {
                file.await_copy(shim);
                open(Some(Kind::Checked(Opened { file, appends: false })))
            }
            // A directory, an export, or a file that was copied in.
            None => open(Some(Kind::Local)),
        },
        Place::Local => open(Some(Kind::Local)),
    });
    // SAFETY: the caller's promise about `path`.
    unsafe { crate::missing::check(result, at, path) }
}

/// Whether the server opens a text log, or the target of `INTO OUTFILE`, which alone it creates with the dialect's `export_mode`.
/// Those stay out of the volume (rule M17).
fn is_output(flags: c_int, has_export_mode: bool) -> bool {
    let is_export = flags & libc::O_EXCL != 0 && has_export_mode;
    flags & libc::O_ACCMODE == libc::O_WRONLY && (is_export || flags & libc::O_APPEND != 0)
}

/// Whether a known file is empty is decided from memory, because the event for an empty one clears it in the volume.
fn open_to_write(
    shim: &Shim,
    path: &[u8],
    is_temporary: bool,
    flags: c_int,
    open: &dyn Fn(Option<Kind>) -> Outcome,
) -> Outcome {
    const NEW: c_int = libc::O_CREAT | libc::O_EXCL;
    let known = shim.files.get(path);
    let file = known.clone().unwrap_or_else(|| CheckedFile::empty(path, is_temporary));
    file.await_copy(shim);
    let opened = Opened { file: Arc::clone(&file), appends: flags & libc::O_APPEND != 0 };
    let is_carried = !is_temporary && !shim.setup.is_replica;
    let kind =
        if is_carried { Kind::Carried(Content::at(path), opened) } else { Kind::Checked(opened) };
    let mut checksums = file.exclusive();
    let sender = is_carried.then(|| shim.stream.sender());
    let fd = open(Some(kind))? as c_int;
    if known.is_none() {
        if ipc::sys::file_bytes(fd).unwrap_or_else(|_| fatal("cannot stat an open file")) > 0 {
            close_any(fd);
            return Err(refuse_foreign());
        }
        shim.files.insert(path, Arc::clone(&file));
    } else if flags & libc::O_TRUNC != 0 || flags & NEW == NEW {
        *checksums = FileChecksums::default();
    }
    if let Some(mut sender) = sender {
        let is_empty = checksums.length() == 0;
        if is_empty {
            refusals::on_create(fd, path);
        }
        sender.send(Event::Open { handle: fd as u64, path, is_empty });
    }
    Ok(fd.into())
}

fn refuse_name() -> c_int {
    refusals::refuse(1290, "That name is reserved for the server's own files; choose another")
}

fn refuse_foreign() -> c_int {
    refusals::refuse(
        1290,
        "A file that was copied into the data directory is not in Sixfold's volume; load a dump instead",
    )
}

fn create_space(
    shim: &Shim,
    as_logged: &CStr,
    name: Vec<u8>,
    open: &dyn Fn(Option<Kind>) -> Outcome,
) -> Outcome {
    let id = match shim.setup.is_replica {
        true => None,
        false => lock(&shim.log).new_space(as_logged.to_bytes())?,
    };
    let mut spaces = lock(&shim.cache.spaces);
    let space = Space::new(id, paths::absolute(&shim.setup, &name));
    let opened = match spaces.contains_key(&name) {
        true => Err(libc::EEXIST),
        false => open(Some(Kind::Space(Arc::clone(&space)))),
    };
    match (opened, id) {
        (Ok(_), _) => drop(spaces.insert(name, space)),
        (Err(_), Some(id)) => shim.stream.sender().send(Event::SpaceGone(id)),
        (Err(_), None) => {}
    }
    opened
}

fn close_any(fd: c_int) -> c_int {
    match descriptors::get(fd) {
        Some((shim, Kind::Carried(..))) => shim.stream.on_close(fd),
        Some((shim, Kind::Client(_))) => _ = shim.board.clients.fetch_sub(1, SeqCst),
        _ => {}
    }
    descriptors::set(fd, None);
    raw::close(fd)
}

unsafe fn remove_file(path: *const c_char) -> c_int {
    // SAFETY: the caller's promises are passed on.
    unsafe { remove_at(AT_FDCWD, path, 0) }
}

unsafe fn remove_directory(path: *const c_char) -> c_int {
    // SAFETY: the caller's promises are passed on.
    unsafe { remove_at(AT_FDCWD, path, libc::AT_REMOVEDIR) }
}

pub unsafe fn remove_at(at: c_int, path: *const c_char, flags: c_int) -> c_int {
    // SAFETY: the caller's promise about `path`.
    let remove = || outcome(unsafe { raw::unlinkat(at, path, flags) });
    // SAFETY: as above.
    to_c(match unsafe { place(at, path) } {
        Some((shim, Place::Carried(mut name))) => {
            name.extend((flags & libc::AT_REMOVEDIR != 0).then_some(b'/'));
            let mut sender = shim.stream.sender();
            remove().inspect(|_| {
                shim.files.remove(&name);
                sender.send(Event::Remove(&name));
            })
        }
        Some((shim, Place::Temporary(name))) => remove().inspect(|_| shim.files.remove(&name)),
        Some((shim, Place::Space(name))) => remove_space(shim, &name, &remove),
        Some((_, Place::Log)) => Err(libc::EPERM),
        _ => remove(),
    })
}

fn remove_space(shim: &Shim, name: &[u8], remove: &dyn Fn() -> Outcome) -> Outcome {
    let mut spaces = lock(&shim.cache.spaces);
    let Some(space) = spaces.get(name).cloned() else { return remove() };
    let mut path = lock(&space.path);
    remove()?;
    *path = None;
    spaces.remove(name);
    shim.cache.forget(&space);
    if let Some(id) = space.id() {
        lock(&shim.log).forget(id);
        shim.stream.sender().send(Event::SpaceGone(id));
    }
    Ok(0)
}

unsafe fn rename_any(from: *const c_char, to: *const c_char) -> c_int {
    // SAFETY: the caller's promise about both paths.
    let rename = || outcome(unsafe { raw::renameat2(AT_FDCWD, from, AT_FDCWD, to, 0) });
    // SAFETY: as above.
    let Some(((shim, from), (_, to))) = (unsafe { place(AT_FDCWD, from).zip(place(AT_FDCWD, to)) })
    else {
        return to_c(rename());
    };
    to_c(match (from, to) {
        (Place::Outside, Place::Outside) | (Place::LogSegment, Place::LogSegment) => rename(),
        (Place::Temporary(from), Place::Temporary(to)) => {
            rename().inspect(|_| shim.files.rename(&from, &to))
        }
        (Place::Carried(from), Place::Carried(to)) if !is_directory(shim, &from) => {
            if let Err(errno) = check_definition(shim, &from, &to) {
                return to_c(Err(errno));
            }
            let mut sender = shim.stream.sender();
            let exists = || ipc::sys::identity(&paths::absolute(&shim.setup, &from)).is_ok();
            if !shim.setup.is_replica && shim.files.get(&from).is_none() && exists() {
                return to_c(Err(refuse_foreign()));
            }
            rename().inspect(|_| {
                shim.files.rename(&from, &to);
                sender.send(Event::Rename(&from, &to));
            })
        }
        (Place::Space(from), Place::Space(to)) => move_space(shim, &from, Some(to), &rename),
        // The target's directory does not exist, or is elsewhere.
        (Place::Space(from), _) => move_space(shim, &from, None, &rename),
        (Place::Carried(_), Place::Outside) => Err(libc::ENOENT),
        _ => Err(libc::EPERM),
    })
}

/// A table of another engine must not leave the system's databases.
fn check_definition(shim: &Shim, from: &[u8], to: &[u8]) -> Outcome<()> {
    if !to.ends_with(b".frm") {
        return Ok(());
    }
    let (fd, mut header) =
        (ipc::sys::open(&paths::absolute(&shim.setup, from), libc::O_RDONLY, 0)?, [0; 256]);
    let read = match shim.files.get(from) {
        Some(file) => Ok(file.read(shim, fd, &mut header, 0)),
        None => ipc::sys::read(fd, &mut header),
    };
    ipc::sys::close(fd);
    let is_refused = |path| mysql_seam::tables::refusal(path, &header).is_some();
    if is_refused(to) && !is_refused(from) { Err(libc::EPERM) } else { read.map(drop) }
}

fn is_directory(shim: &Shim, name: &[u8]) -> bool {
    use std::os::unix::ffi::OsStrExt as _;
    let path = paths::absolute(&shim.setup, name);
    std::path::Path::new(std::ffi::OsStr::from_bytes(path.to_bytes())).is_dir()
}

/// The log has announced the move already, so the daemon is told the outcome either way.
fn move_space(
    shim: &Shim,
    from: &[u8],
    to: Option<Vec<u8>>,
    rename: &dyn Fn() -> Outcome,
) -> Outcome {
    let mut spaces = lock(&shim.cache.spaces);
    let space = spaces.get(from).cloned().ok_or(libc::ENOENT)?;
    let mut path = lock(&space.path);
    let moved = match to {
        Some(to) => rename().map(|_| to),
        None => Err(libc::ENOENT),
    };
    if let Ok(to) = &moved {
        *path = Some(paths::absolute(&shim.setup, to));
        spaces.remove(from);
        if let Some(replaced) = spaces.insert(to.clone(), Arc::clone(&space)) {
            *lock(&replaced.path) = None;
            shim.cache.forget(&replaced);
        }
    }
    if let Some(id) = space.id() {
        shim.stream.sender().send(Event::SpaceAt(id, moved.as_deref().unwrap_or(from)));
    }
    moved.map(|_| 0)
}

unsafe fn make_directory(path: *const c_char, mode: mode_t) -> c_int {
    // SAFETY: the caller's promise about `path`.
    let make = || outcome(unsafe { raw::mkdirat(AT_FDCWD, path, mode) });
    // SAFETY: as above.
    to_c(match unsafe { place(AT_FDCWD, path) } {
        Some((_, Place::Carried(name))) if is_reserved_database(&name) => Err(refuse_name()),
        Some((shim, Place::Carried(mut name))) => {
            name.push(b'/');
            let mut sender = shim.stream.sender();
            make().inspect(|_| sender.send(Event::MakeDirectory(&name)))
        }
        Some((_, Place::Refused | Place::Space(_))) => Err(libc::EPERM),
        _ => make(),
    })
}

unsafe fn make_link(target: *const c_char, link: *const c_char) -> c_int {
    // SAFETY: the caller's promise about both paths.
    to_c(unsafe {
        match place(AT_FDCWD, link) {
            None | Some((_, Place::Outside)) => outcome(raw::symlinkat(target, AT_FDCWD, link)),
            Some(_) => Err(libc::EPERM),
        }
    })
}

export! {
    fn open64 (path: *const c_char, flags: c_int, mode: mode_t) -> c_int = open_here;
    fn __open64_2 (path: *const c_char, flags: c_int) -> c_int = open_existing;
    fn openat64 (at: c_int, path: *const c_char, flags: c_int, mode: mode_t) -> c_int = open_at;
    fn close (fd: c_int) -> c_int = close_any;
    fn unlink (path: *const c_char) -> c_int = remove_file;
    fn rmdir (path: *const c_char) -> c_int = remove_directory;
    fn unlinkat (at: c_int, path: *const c_char, flags: c_int) -> c_int = remove_at;
    fn rename (from: *const c_char, to: *const c_char) -> c_int = rename_any;
    fn mkdir (path: *const c_char, mode: mode_t) -> c_int = make_directory;
    fn symlink (target: *const c_char, link: *const c_char) -> c_int = make_link;
}
