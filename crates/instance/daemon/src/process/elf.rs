//! Reads which functions a program imports from its ELF file. Pure.

use std::collections::BTreeSet;

/// 64-bit little-endian ELF.
const MAGIC: &[u8] = b"\x7fELF\x02\x01";
const SECTION_BYTES: usize = 64;
const SYMBOL_BYTES: usize = 24;
/// `SHT_DYNSYM`.
const DYNAMIC_SYMBOLS: u64 = 11;
/// Longer names are cut, so that the work is linear in the file's size.
const NAME_BYTES_MAX: usize = 64;

/// The undefined dynamic symbols of a file, of which `read` gives the bytes at an offset and of a length. `None` if it is
/// not such a file, is damaged, or has no section headers.
pub(super) fn imports(read: impl Fn(u64, u64) -> Option<Vec<u8>>) -> Option<BTreeSet<String>> {
    let header = read(0, 64).filter(|header| header.starts_with(MAGIC))?;
    let count = number(&header, 0x3c, 2).filter(|count| *count > 0)?;
    let table = read(number(&header, 0x28, 8)?, count * SECTION_BYTES as u64)?;
    let sections = || table.chunks(SECTION_BYTES);
    let content = |section: &[u8]| read(number(section, 0x18, 8)?, number(section, 0x20, 8)?);
    let Some(section) = sections().find(|section| number(section, 4, 4) == Some(DYNAMIC_SYMBOLS))
    else {
        return Some(BTreeSet::new());
    };
    let names = content(sections().nth(usize::try_from(number(section, 0x28, 4)?).ok()?)?)?;
    let name = |symbol: &[u8]| {
        let rest = names.get(usize::try_from(number(symbol, 0, 4)?).ok()?..)?;
        let length = rest.iter().take(NAME_BYTES_MAX).take_while(|byte| **byte != 0).count();
        Some(String::from_utf8_lossy(&rest[..length]).into_owned())
    };
    let symbols = content(section)?;
    symbols
        .chunks(SYMBOL_BYTES)
        .filter(|symbol| number(symbol, 6, 2) == Some(0))
        .map(name)
        .collect()
}

/// The little-endian number of `width` bytes at `at`.
fn number(bytes: &[u8], at: usize, width: usize) -> Option<u64> {
    let field = bytes.get(at..at + width)?;
    Some(field.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn imports_of(file: &[u8]) -> Option<BTreeSet<String>> {
        imports(|at, length| {
            let rest = file.get(usize::try_from(at).ok()?..)?;
            rest.get(..usize::try_from(length).ok()?).map(<[u8]>::to_vec)
        })
    }

    /// A file with these symbols, each with whether it is imported: the header, two sections, symbols, names.
    fn file_of(symbols: &[(String, bool)]) -> Vec<u8> {
        let (mut file, mut names) = (vec![0; 3 * SECTION_BYTES], Vec::new());
        for (name, is_imported) in symbols {
            let mut symbol = [0; SYMBOL_BYTES];
            symbol[..4].copy_from_slice(&(names.len() as u32).to_le_bytes());
            symbol[6] = u8::from(!is_imported);
            file.extend(symbol);
            names.extend(name.bytes().chain([0]));
        }
        let (first, second, end) = (SECTION_BYTES, 2 * SECTION_BYTES, file.len());
        for (at, value) in [
            (0x28, first),
            (0x3c, 2),
            (first + 4, DYNAMIC_SYMBOLS as usize),
            (first + 0x18, 3 * SECTION_BYTES),
            (first + 0x20, symbols.len() * SYMBOL_BYTES),
            (first + 0x28, 1),
            (second + 0x18, end),
            (second + 0x20, names.len()),
        ] {
            file[at..at + 4].copy_from_slice(&(value as u32).to_le_bytes());
        }
        file[..MAGIC.len()].copy_from_slice(MAGIC);
        [file, names].concat()
    }

    #[test]
    fn a_real_program_imports_read_and_a_script_is_no_elf_file() {
        let shell = std::fs::read("/bin/sh").expect("a shell");
        assert!(imports_of(&shell).is_some_and(|names| names.contains("read")));
        assert_eq!(imports_of(&b"#!/bin/sh\n".repeat(10)), None);
    }

    #[test]
    fn exactly_the_imports_are_found_and_damage_never_panics() {
        let mut seed = 29_u64;
        let mut below = |end: usize| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (seed >> 33) as usize % end
        };
        for _ in 0..500 {
            let symbols: Vec<(String, bool)> = (0..below(20))
                .map(|index| (format!("f{index}{}", "x".repeat(below(50))), below(2) == 0))
                .collect();
            let imported = symbols.iter().filter(|(_, is_imported)| *is_imported);
            let mut file = file_of(&symbols);
            assert_eq!(imports_of(&file), Some(imported.map(|(name, _)| name.clone()).collect()));
            assert_eq!(imports_of(&file[..below(file.len())]), None, "cut short");
            for _ in 0..8 {
                let at = below(file.len());
                file[at] = [0, 0xff, below(256) as u8][below(3)];
                assert!(imports_of(&file).is_none_or(|names| names.len() <= file.len()));
            }
        }
    }
}
