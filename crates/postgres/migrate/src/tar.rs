//! Reads the tar archives of a base backup as they arrive, in pieces of any size. Pure.

const BLOCK: usize = 512;
const NAME: std::ops::Range<usize> = 0..100;
const SIZE: std::ops::Range<usize> = 124..136;
const CHECKSUM: std::ops::Range<usize> = 148..156;
const TYPE: usize = 156;

/// A step through an archive. Directories and links are skipped.
#[derive(Debug, PartialEq, Eq)]
pub enum Event<'a> {
    /// A regular file begins.
    File {
        /// Its path in the archive.
        name: String,
        /// Its length in bytes.
        size: u64,
    },
    /// The next bytes of that file.
    Data(&'a [u8]),
    /// The file is complete.
    End,
}

/// The position in one archive.
#[derive(Debug, Default)]
pub struct Reader {
    header: Vec<u8>,
    /// Bytes of the current file that are yet to come.
    left: Option<u64>,
    padding: usize,
}

impl Reader {
    /// Takes the next event off the front of `input`; `None` when `input` is used up.
    ///
    /// # Errors
    /// When a header is damaged.
    pub fn next<'a>(&mut self, input: &mut &'a [u8]) -> Result<Option<Event<'a>>, String> {
        let mut take = |count: usize| {
            let (taken, rest) = input.split_at(count.min(input.len()));
            *input = rest;
            taken
        };
        match self.left {
            Some(0) => {
                self.left = None;
                return Ok(Some(Event::End));
            }
            Some(left) => {
                let data = take(usize::try_from(left).unwrap_or(usize::MAX));
                self.left = Some(left - data.len() as u64);
                return Ok((!data.is_empty()).then_some(Event::Data(data)));
            }
            None => self.padding -= take(self.padding).len(),
        }
        loop {
            self.header.extend_from_slice(take(BLOCK - self.header.len()));
            if self.header.len() < BLOCK {
                return Ok(None);
            }
            if let Some((name, size)) = parse_header(&std::mem::take(&mut self.header))? {
                self.left = Some(size);
                self.padding = (size.wrapping_neg() % BLOCK as u64) as usize;
                return Ok(Some(Event::File { name, size }));
            }
        }
    }

    /// Whether the archive could end here.
    #[must_use]
    pub fn is_between_files(&self) -> bool {
        self.left.is_none() && self.header.is_empty()
    }
}

/// Name and size of a regular file; `None` for another entry, or for the zeros that end an archive.
fn parse_header(header: &[u8]) -> Result<Option<(String, u64)>, String> {
    if header.iter().all(|byte| *byte == 0) {
        return Ok(None);
    }
    let summand =
        |(at, byte): (usize, &u8)| u64::from(if CHECKSUM.contains(&at) { b' ' } else { *byte });
    if number(&header[CHECKSUM]) != Some(header.iter().enumerate().map(summand).sum::<u64>()) {
        return Err("a tar header has a wrong checksum".to_owned());
    }
    let name = header[NAME].split(|byte| *byte == 0).next().unwrap_or_default();
    let name = String::from_utf8_lossy(name).into_owned();
    match (header[TYPE], number(&header[SIZE])) {
        (b'0' | 0, Some(size)) => Ok(Some((name, size))),
        (_, Some(0)) => Ok(None),
        _ => Err(format!("the tar entry {name} has an unknown type or an invalid size")),
    }
}

/// A numeric field: octal digits, or big-endian binary behind a set first bit.
fn number(field: &[u8]) -> Option<u64> {
    if let [0x80, binary @ ..] = field {
        return binary
            .iter()
            .try_fold(0u64, |value, byte| Some(value.checked_mul(256)? | u64::from(*byte)));
    }
    u64::from_str_radix(std::str::from_utf8(field).ok()?.trim_matches([' ', '\0']), 8).ok()
}
