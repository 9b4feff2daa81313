//! Every file call that the installed server imports is either exported by the library or listed
//! here as harmless, with the reason. A new PostgreSQL that uses another call fails this test
//! before it can write round the library.

#[allow(dead_code, reason = "each test program uses its part")]
use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use crate::common;

/// Calls on files that the library leaves alone.
const HARMLESS: &[(&str, &[&str])] = &[
    ("sizes and times of local files are the real ones", &["stat", "fstat", "access", "utime"]),
    ("moves the offset only; read and write ask the kernel for it", &["lseek"]),
    (
        "directories hold no blocks and no log",
        &["rmdir", "opendir", "readdir", "closedir", "getcwd"],
    ),
    ("symbolic links are tablespaces, not relations", &["readlink"]),
    ("owner and mode", &["chown", "umask"]),
    (
        "the C library's streams call the kernel directly; they are opened by `fopen`, which refuses \
         relations",
        &[
            "freopen",
            "fclose",
            "fread",
            "fwrite",
            "fgets",
            "fgetc",
            "getc",
            "fputc",
            "fflush",
            "fseek",
            "fseeko",
            "ftell",
            "feof",
            "ferror",
            "fileno",
            "clearerr",
            "setvbuf",
            "puts",
            "perror",
            "__isoc99_fscanf",
            "popen",
            "pclose",
        ],
    ),
    (
        "maps shared memory only; relation files would be mapped without sync_file_range",
        &["mmap", "munmap"],
    ),
    ("shared memory", &["shm_open", "shm_unlink", "shmat", "shmctl", "shmdt", "shmget"]),
    (
        "pipes, sockets and events",
        &[
            "pipe",
            "socket",
            "accept",
            "bind",
            "listen",
            "connect",
            "sendto",
            "recv",
            "recvfrom",
            "select",
            "epoll_create1",
            "epoll_ctl",
            "epoll_wait",
            "signalfd",
            "getsockopt",
            "setsockopt",
        ],
    ),
    ("children are followed by a handler", &["fork"]),
    ("libraries", &["dlopen", "dlclose", "dlsym", "dlerror"]),
    ("writes to a descriptor that is standard error", &["backtrace_symbols_fd"]),
];

/// Names by which the C library offers to open, move, change, name or sync bytes of files. What an
/// import is checked against: anything here must be handled or harmless.
const FILE_CALLS: &[&str] = &[
    "open",
    "open64",
    "openat",
    "openat64",
    "openat2",
    "creat",
    "creat64",
    "__open_2",
    "__open64_2",
    "__openat_2",
    "__openat64_2",
    "name_to_handle_at",
    "open_by_handle_at",
    "close",
    "close_range",
    "closefrom",
    "dup",
    "dup2",
    "dup3",
    "fcntl",
    "fcntl64",
    "ioctl",
    "read",
    "__read_chk",
    "write",
    "pread",
    "pread64",
    "__pread_chk",
    "__pread64_chk",
    "pwrite",
    "pwrite64",
    "readv",
    "writev",
    "preadv",
    "preadv64",
    "pwritev",
    "pwritev64",
    "preadv2",
    "preadv64v2",
    "pwritev2",
    "pwritev64v2",
    "lseek",
    "lseek64",
    "mmap",
    "mmap64",
    "munmap",
    "msync",
    "mremap",
    "madvise",
    "sendfile",
    "sendfile64",
    "splice",
    "tee",
    "vmsplice",
    "copy_file_range",
    "ftruncate",
    "ftruncate64",
    "truncate",
    "truncate64",
    "fallocate",
    "fallocate64",
    "posix_fallocate",
    "posix_fallocate64",
    "posix_fadvise",
    "posix_fadvise64",
    "posix_madvise",
    "readahead",
    "fsync",
    "fdatasync",
    "sync",
    "syncfs",
    "sync_file_range",
    "unlink",
    "unlinkat",
    "remove",
    "rename",
    "renameat",
    "renameat2",
    "link",
    "linkat",
    "symlink",
    "symlinkat",
    "readlink",
    "readlinkat",
    "mkdir",
    "mkdirat",
    "rmdir",
    "mknod",
    "mknodat",
    "mkfifo",
    "mkstemp",
    "mkstemp64",
    "mkostemp",
    "mkdtemp",
    "tmpfile",
    "tmpfile64",
    "chdir",
    "fchdir",
    "chroot",
    "getcwd",
    "chmod",
    "fchmod",
    "fchmodat",
    "chown",
    "fchown",
    "lchown",
    "umask",
    "utime",
    "utimes",
    "utimensat",
    "futimens",
    "stat",
    "stat64",
    "fstat",
    "fstat64",
    "lstat",
    "lstat64",
    "fstatat",
    "statx",
    "__xstat",
    "__fxstat",
    "__lxstat",
    "access",
    "faccessat",
    "opendir",
    "fdopendir",
    "readdir",
    "readdir64",
    "closedir",
    "scandir",
    "ftw",
    "nftw",
    "glob",
    "fopen",
    "fopen64",
    "freopen",
    "freopen64",
    "fdopen",
    "fclose",
    "fread",
    "fwrite",
    "fgets",
    "fgetc",
    "getc",
    "getline",
    "getdelim",
    "fputs",
    "fputc",
    "fflush",
    "fseek",
    "fseeko",
    "fseeko64",
    "ftell",
    "ftello",
    "rewind",
    "feof",
    "ferror",
    "fileno",
    "clearerr",
    "setvbuf",
    "puts",
    "perror",
    "__isoc99_fscanf",
    "popen",
    "pclose",
    "shm_open",
    "shm_unlink",
    "shmat",
    "shmctl",
    "shmdt",
    "shmget",
    "pipe",
    "pipe2",
    "socket",
    "accept",
    "accept4",
    "bind",
    "listen",
    "connect",
    "send",
    "sendto",
    "sendmsg",
    "recv",
    "recvfrom",
    "recvmsg",
    "select",
    "poll",
    "ppoll",
    "epoll_create1",
    "epoll_ctl",
    "epoll_wait",
    "eventfd",
    "signalfd",
    "memfd_create",
    "inotify_init",
    "getsockname",
    "getsockopt",
    "setsockopt",
    "fork",
    "vfork",
    "posix_spawn",
    "posix_spawnp",
    "system",
    "execve",
    "execv",
    "syscall",
    "aio_read",
    "aio_write",
    "aio_read64",
    "aio_write64",
    "aio_fsync",
    "aio_return",
    "aio_suspend",
    "lio_listio",
    "lio_listio64",
    "io_uring_queue_init",
    "io_uring_submit",
    "io_submit",
    "dlopen",
    "dlclose",
    "dlsym",
    "dlerror",
    "backtrace_symbols_fd",
    "flock",
    "lockf",
    "lockf64",
];

fn symbols(arguments: &[&str], file: &str) -> BTreeSet<String> {
    let output = common::run(Command::new("nm").args(arguments).arg(file));
    let text = String::from_utf8(output.stdout).expect("names");
    let name = |line: &str| line.split_whitespace().last()?.split('@').next().map(str::to_owned);
    text.lines().filter_map(name).collect()
}

#[test]
fn every_file_call_of_the_server_is_handled_or_harmless() {
    let scratch = tempfile::tempdir().expect("scratch");
    let library = common::library(scratch.path());
    let imports =
        symbols(&["-D", "--undefined-only"], &format!("{}/postgres", common::pg_bin().display()));
    let exports = symbols(&["-D", "--defined-only"], library.to_str().expect("utf-8"));
    let harmless: BTreeMap<&str, &str> = HARMLESS
        .iter()
        .flat_map(|(reason, names)| names.iter().map(|name| (*name, *reason)))
        .collect();
    let calls: BTreeSet<&str> = FILE_CALLS.iter().copied().collect();
    assert!(imports.contains("pwrite") && imports.contains("fdatasync"), "nm was misread");

    for import in imports.iter().filter(|name| calls.contains(name.as_str())) {
        let (handled, harmless) = (exports.contains(import), harmless.get(import.as_str()));
        assert!(
            handled || harmless.is_some(),
            "postgres calls `{import}`, which the library neither handles nor knows to be harmless"
        );
        assert!(!handled || harmless.is_none(), "`{import}` is handled and listed as harmless");
    }
    // A list that names what nobody imports has not been looked at for a while.
    for name in harmless.keys() {
        assert!(imports.contains(*name), "`{name}` is not imported: take it off the list");
    }
    let of_the_worker =
        ["Pg_magic_func", "sixfold_worker_main", "sixfold_script_main", "sixfold_buffers_main"];
    // `kill` announces cancellations to sessions that forward writes (rule L63), and `sigaction` holds workers (L70).
    // `getpwuid` names a user without an account (L113).
    let is_file_call = |name: &&String| {
        !name.starts_with('_')
            && !["getpwuid", "getpwuid_r", "kill", "sigaction"].contains(&name.as_str())
    };
    for export in exports.iter().filter(is_file_call) {
        assert!(
            calls.contains(export.as_str()) || of_the_worker.contains(&export.as_str()),
            "the library exports `{export}`, which is no file call"
        );
    }
}
