//! Checks which functions the server imports. The preload library sees only the names that it exports itself.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context as _, bail, ensure};

/// Other ways to change a file or to answer a client. InnoDB's native asynchronous I/O is switched off.
const BYPASSING: &str = "aio_write64 copy_file_range creat64 fallocate ftruncate linkat mkdirat open openat openat2 \
                         pread preadv64 preadv64v2 pwrite pwritev pwritev64v2 renameat renameat2 sendfile truncate64";

/// `required` are the functions that it must import, separated by spaces.
pub fn check(program: &Path, required: &str) -> anyhow::Result<()> {
    let shown = program.display();
    let Some(imports) = daemon::imports_of(program)? else {
        tracing::warn!("cannot check which functions {shown} imports: it has no ELF symbol table");
        return Ok(());
    };
    judge(&imports, required)
        .with_context(|| format!("refusing to start {shown}; use a build that the manual lists"))
}

fn judge(imports: &BTreeSet<String>, required: &str) -> anyhow::Result<()> {
    if let Some(name) = BYPASSING.split(' ').find(|name| imports.contains(*name)) {
        bail!("it calls {name}, which would bypass the volume");
    }
    for name in required.split(' ') {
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
        let with = |more: &str| judge(&["accept", more].map(str::to_owned).into(), "accept");
        with("io_uring_submit").expect("switched off");
        assert!(with("pwritev64v2").expect_err("unseen").to_string().contains("pwritev64v2"));
        check(Path::new("/bin/sh"), "accept").expect_err("it has no sockets");
    }
}
