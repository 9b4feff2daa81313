//! Any bytes as what an import reads from its source: a tar archive, settings, a command line, a relation map, a page of `pg_class`, a dump's contents.
//!
//! The parsers are included as files, because their crate depends on most of the workspace.

#![no_main]
#![expect(dead_code, reason = "the import uses more of them")]

#[path = "../../crates/postgres/compute/src/server/conf.rs"]
mod conf;
#[path = "../../crates/postgres/migrate/src/postmaster_opts.rs"]
mod postmaster_opts;
#[path = "../../crates/postgres/migrate/src/system_catalogs.rs"]
mod system_catalogs;
#[path = "../../crates/postgres/migrate/src/tar.rs"]
mod tar;
#[path = "../../crates/postgres/migrate/src/toc.rs"]
mod toc;

use libfuzzer_sys::fuzz_target;

fn files(archive: &[u8], piece: usize) -> Result<Vec<(String, Vec<u8>)>, String> {
    let (mut reader, mut files) = (tar::Reader::default(), Vec::<(String, Vec<u8>)>::new());
    for mut bytes in archive.chunks(piece) {
        while let Some(event) = reader.next(&mut bytes)? {
            match event {
                tar::Event::File { name, .. } => files.push((name, Vec::new())),
                tar::Event::Data(data) => files.last_mut().expect("in a file").1.extend(data),
                tar::Event::End => {}
            }
        }
    }
    Ok(files)
}

fuzz_target!(|input: &[u8]| {
    assert_eq!(files(input, 1 << 20), files(input, 100));
    let text = String::from_utf8_lossy(input);
    let options = postmaster_opts::CommandLine::parse(&text).unwrap_or_default().settings;
    for (name, value) in text.lines().filter_map(conf::parse_line).chain(options) {
        assert_eq!(conf::parse_line(&conf::format_line(&name, &value)), Some((name, value)));
    }
    let entries = toc::parse(&text);
    assert!(
        toc::with_dependents(&entries, |entry| entry.object.0 != 0, |_| true).len()
            <= entries.len()
    );
    assert!(system_catalogs::mapped(input).count() <= input.len() / 8);
    assert!(system_catalogs::on_page(input).count() <= input.len() / 4);
});
