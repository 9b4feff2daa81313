//! Tar archives, settings, `pg_class` and a dump's contents: what was written is read back, and other bytes do no harm.

use migrate::conf::{format_line, parse_line};
use migrate::system_catalogs::{mapped, on_page, pg_class};
use migrate::tar::{Event, Reader};
use migrate::toc;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

type Files = Vec<(String, Vec<u8>)>;

fn header(name: &str, size: &[u8], kind: u8) -> Vec<u8> {
    let mut header = vec![0; 512];
    header[..name.len()].copy_from_slice(name.as_bytes());
    header[124..124 + size.len()].copy_from_slice(size);
    header[148..156].fill(b' ');
    header[156] = kind;
    let sum: u32 = header.iter().copied().map(u32::from).sum();
    header[148..155].copy_from_slice(format!("{sum:06o}\0").as_bytes());
    header
}

fn archive(files: &Files) -> Vec<u8> {
    let mut archive = header("base/", b"00000000000 ", b'5');
    for (name, content) in files {
        archive.extend(header(name, format!("{:011o} ", content.len()).as_bytes(), b'0'));
        archive.extend(content);
        archive.resize(archive.len().next_multiple_of(512), 0);
    }
    archive.extend([0; 1024]);
    archive
}

/// The complete files, and whether the archive could end there.
fn read(archive: &[u8], piece: usize) -> Result<(Files, bool), String> {
    let (mut reader, mut files, mut file) = (Reader::default(), Files::new(), Default::default());
    for mut bytes in archive.chunks(piece) {
        while let Some(event) = reader.next(&mut bytes)? {
            match event {
                Event::File { name, .. } => file = (name, Vec::new()),
                Event::Data(data) => file.1.extend(data),
                Event::End => files.push(std::mem::take(&mut file)),
            }
        }
    }
    Ok((files, reader.is_between_files()))
}

#[test]
fn a_binary_size_is_read_and_a_damaged_or_cut_archive_is_noticed() {
    let large = header("big", &[0x80, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 1], b'0');
    let event = Reader::default().next(&mut &large[..]);
    assert_eq!(event, Ok(Some(Event::File { name: "big".to_owned(), size: (4 << 32) + 1 })));
    let mut bytes = archive(&vec![("a".to_owned(), vec![7; 600])]);
    assert_eq!(read(&bytes[..1500], 64), Ok((Vec::new(), false)));
    bytes[512] ^= 1;
    assert!(read(&bytes, 64).is_err());
}

#[test]
fn settings_are_read_as_postgresql_reads_them() {
    for (line, expected) in [
        ("Work_Mem = 4MB\t\t# min 64kB", Some(("work_mem", "4MB"))),
        ("  port 5432\r", Some(("port", "5432"))),
        ("app.x='it''s \\'#\\' \\101\\t'#c", Some(("app.x", "it's '#' A\t"))),
        ("search_path = ''", Some(("search_path", ""))),
        ("#port = 1", None),
        ("port =", None),
        ("port = 1 2", None),
        ("x = 'open", None),
    ] {
        let parsed = parse_line(line);
        assert_eq!(parsed.as_ref().map(|(name, value)| (&**name, &**value)), expected, "{line}");
    }
}

#[test]
fn rewritten_catalogs_are_found_and_users_tables_are_not() {
    let map: Vec<u8> = [0x0059_2717u32, 2, 1249, 1249, 1259, 20_000, 9, 9]
        .iter()
        .flat_map(|word| word.to_le_bytes())
        .collect();
    assert_eq!((mapped(&map).count(), pg_class(&map)), (2, Some(20_000)));
    let mut page = vec![0; 8192];
    page[12] = 24 + 4 * 4;
    // A rewritten catalog, a user's table, a mapped catalog, a dead item.
    for (index, (oid, file, flags)) in
        [(3079u32, 20_001u32, 1), (16_400, 16_400, 1), (1259, 0, 1), (2615, 7, 3)]
            .into_iter()
            .enumerate()
    {
        let at = 4096 + 256 * index;
        page[24 + 4 * index..][..4]
            .copy_from_slice(&(at as u32 | flags << 15 | 200 << 17).to_le_bytes());
        page[at + 22] = 32;
        page[at + 32..][..4].copy_from_slice(&oid.to_le_bytes());
        page[at + 32 + 88..][..4].copy_from_slice(&file.to_le_bytes());
    }
    assert_eq!(on_page(&page).collect::<Vec<_>>(), [20_001]);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(29), failure_persistence: None, ..ProptestConfig::with_cases(64) })]

    #[test]
    fn an_archive_gives_its_files_in_pieces_of_any_size(files in vec(("[a-z/0-9]{1,100}", vec(any::<u8>(), 0..1100)), 0..4), piece in 1..3000usize) {
        prop_assert_eq!(read(&archive(&files), piece), Ok((files, true)));
    }

    #[test]
    fn any_value_survives_a_line(value in "[a'\\\\#=\n\r\t é0-7]{0,12}") {
        let line = format_line("app.x", &value);
        prop_assert_eq!(line.lines().count(), 1);
        prop_assert_eq!(parse_line(&line), Some(("app.x".to_owned(), value)));
    }

    #[test]
    fn a_listing_gives_its_entries_whatever_their_names(
        all in vec((any::<(u32, u32)>(), vec(0..9u32, 0..3), "[0-9; :a-z\t]{0,20}"), 0..9),
    ) {
        let (mut listing, mut entries) = (";\n; Selected TOC Entries:\n".to_owned(), Vec::new());
        for (number, (object, dependencies, name)) in (0..).zip(all) {
            listing += &format!("{number}; {} {} INDEX public {name}\n", object.0, object.1);
            let numbers: String = dependencies.iter().map(|on| format!(" {on}")).collect();
            listing += &format!(";\tdepends on:{numbers}\n");
            entries.push(toc::Entry { number, object, dependencies });
        }
        prop_assert_eq!(&toc::parse(&listing), &entries);
        let found = toc::with_dependents(&entries, |entry| entry.number == 0, |_| true);
        for entry in &entries {
            let follows = entry.dependencies.iter().any(|on| found.contains(on));
            prop_assert_eq!(found.contains(&entry.number), follows || entry.number == 0);
        }
    }

    #[test]
    fn other_bytes_give_nothing_out_of_bounds(bytes in vec(any::<u8>(), 0..1100), line in "[a'\\\\#= é7]{0,12}") {
        prop_assert!(read(&bytes, 100).map_or(true, |(files, _)| files.is_empty()));
        prop_assert!(mapped(&bytes).count() + on_page(&bytes).count() <= bytes.len());
        prop_assert!(parse_line(&line).is_none_or(|(name, _)| line.contains(&name)));
    }
}
