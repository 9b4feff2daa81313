//! Checks which functions the server imports. The preload library sees only the names that it exports itself.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context as _, bail, ensure};

/// A server that does not import these brings its own.
const REQUIRED: &str = "open64 pread64 pwrite64 write rename unlink send recv bind accept4";
/// Other ways to change a file or to answer a client. InnoDB's native asynchronous I/O is switched off.
const BYPASSING: &str = "accept aio_write64 copy_file_range creat64 fallocate ftruncate link linkat mkdirat open openat \
                         openat2 pread preadv64 preadv64v2 pwrite pwritev64 pwritev64v2 remove renameat renameat2 \
                         sendfile64 sendmsg splice truncate64 writev";

pub fn check(program: &Path) -> anyhow::Result<()> {
    let shown = program.display();
    let Some(imports) = daemon::imports_of(program)? else {
        tracing::warn!("cannot check which functions {shown} imports: it has no ELF symbol table");
        return Ok(());
    };
    judge(&imports).with_context(|| format!("refusing to start {shown}; use Debian's build"))
}

fn judge(imports: &BTreeSet<String>) -> anyhow::Result<()> {
    if let Some(name) = BYPASSING.split(' ').find(|name| imports.contains(*name)) {
        bail!("it calls {name}, which would bypass the volume");
    }
    for name in REQUIRED.split(' ') {
        ensure!(
            imports.contains(name),
            "it does not take {name} from the C library, so it would bypass the volume"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_with_other_ways_to_its_files_is_refused() {
        let with =
            |more: &str| judge(&REQUIRED.split(' ').chain([more]).map(str::to_owned).collect());
        with("io_uring_submit").expect("switched off");
        assert!(with("pwritev64").expect_err("unseen").to_string().contains("pwritev64"));
        check(Path::new("/bin/sh")).expect_err("it has no sockets");
    }
}
