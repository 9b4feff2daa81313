//! The master keys of a deployment, and their text form: one key per line, newest first.

use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use zeroize::Zeroizing;

use crate::error::KeyError;
use crate::key::{Key, KeyId};

/// Master keys in use at once. There are two during a rotation.
pub const KEYS_MAX: usize = 8;

/// One to [`KEYS_MAX`] distinct keys, newest first. Data keys are wrapped by each of them (rule E2).
#[derive(Clone, Debug)]
pub struct MasterKeys(Vec<Key>);

fn decode(line: &str) -> Option<Key> {
    if line.len() != 2 * Key::SIZE {
        return Key::from_slice(&Zeroizing::new(STANDARD.decode(line).ok()?));
    }
    let mut bytes = Zeroizing::new([0; Key::SIZE]);
    let digit = |digit: u8| char::from(digit).to_digit(16);
    for (byte, pair) in bytes.iter_mut().zip(line.as_bytes().chunks(2)) {
        *byte = (digit(pair[0])? << 4 | digit(pair[1])?) as u8;
    }
    Some(Key::new(&bytes))
}

impl MasterKeys {
    /// One new random key.
    #[must_use]
    pub fn generate() -> MasterKeys {
        MasterKeys(vec![Key::generate()])
    }

    /// Reads keys in hexadecimal or base64, one per line; `#` starts a comment. Exactly 32 bytes that
    /// are not text are one key.
    ///
    /// # Errors
    /// Names the line, never its content.
    pub fn parse(content: &[u8]) -> Result<MasterKeys, KeyError> {
        if let Some(key) = Key::from_slice(content).filter(|_| !content.is_ascii()) {
            return Ok(MasterKeys(vec![key]));
        }
        let invalid = |what: String| {
            KeyError::Source(format!(
                "{what}; expected one 256-bit key per line, as 64 hexadecimal digits or in base64"
            ))
        };
        let text = std::str::from_utf8(content).map_err(|_| invalid("it is not text".into()))?;
        let mut keys: Vec<Key> = Vec::new();
        for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
            let line = line.split('#').next().unwrap_or_default().trim();
            if line.is_empty() {
                continue;
            }
            let key = decode(line).ok_or_else(|| invalid(format!("line {number} is not a key")))?;
            if keys.iter().all(|known| known.id() != key.id()) {
                keys.push(key);
            }
            if keys.len() > KEYS_MAX {
                return Err(too_many());
            }
        }
        if keys.is_empty() { Err(invalid("it has no key".into())) } else { Ok(MasterKeys(keys)) }
    }

    /// The text that [`MasterKeys::parse`] reads.
    #[must_use]
    pub fn to_text(&self) -> Zeroizing<String> {
        // Allocated once, so that growing leaves no copy behind.
        let mut text = Zeroizing::new(String::with_capacity(128 * (self.0.len() + 1)));
        text.push_str("# Sixfold master keys, newest first. Data is lost without them.\n");
        for key in &self.0 {
            let digits = key.expose().iter().try_for_each(|byte| write!(text, "{byte:02x}"));
            digits.and_then(|()| writeln!(text, " # id {}", key.id())).expect("a string grows");
        }
        text
    }

    /// These keys behind a new one.
    ///
    /// # Errors
    /// When there are too many.
    pub fn with_new_key(&self) -> Result<MasterKeys, KeyError> {
        if self.0.len() >= KEYS_MAX {
            return Err(too_many());
        }
        Ok(MasterKeys([Key::generate()].into_iter().chain(self.0.iter().cloned()).collect()))
    }

    /// The newest key alone.
    #[must_use]
    pub fn only_newest(&self) -> MasterKeys {
        MasterKeys(self.0[..1].to_vec())
    }

    /// Their ids, newest first.
    #[must_use]
    pub fn ids(&self) -> Vec<KeyId> {
        self.0.iter().map(Key::id).collect()
    }

    pub(crate) fn keys(&self) -> &[Key] {
        &self.0
    }
}

fn too_many() -> KeyError {
    KeyError::Source(format!(
        "at most {KEYS_MAX} master keys can be in use; finish the rotation with `sixfold key retire`"
    ))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn ids(content: impl AsRef<[u8]>) -> Result<Vec<KeyId>, KeyError> {
        MasterKeys::parse(content.as_ref()).map(|keys| keys.ids())
    }

    #[test]
    fn usual_spellings_are_one_key_and_errors_do_not_quote_the_input() {
        let (id, hex) = (Key::new(&[0xab; 32]).id(), "ab".repeat(32));
        for text in [
            hex.clone(),
            format!("\u{feff}# ours\r\n\r\n  {} # new\r\n", hex.to_uppercase()),
            format!("{}\n{hex}\n", STANDARD.encode([0xab; 32])),
        ] {
            assert_eq!(ids(&text), Ok(vec![id]), "{text}");
        }
        assert_eq!(ids([0xab; 32]), Ok(vec![id]));
        let nine: String = (1..=9).map(|n| format!("{}\n", n.to_string().repeat(64))).collect();
        let (long, sign) = (format!("{hex}ab"), format!("+b{}", &hex[2..]));
        for text in ["", "# nothing", &hex[..32], &hex[..63], &long, &sign, &nine] {
            let error = ids(text).expect_err(text).to_string();
            assert!(!error.contains("abab") && !error.contains("1111"), "{error}");
        }
    }

    #[test]
    fn the_text_form_keeps_keys_and_order_and_debug_hides_them() {
        let keys = MasterKeys(vec![Key::new(&[0xab; 32])]).with_new_key().expect("room");
        assert_eq!(ids(&*keys.to_text()), Ok(keys.ids()));
        assert_eq!(keys.only_newest().ids(), keys.ids()[..1]);
        let shown = format!("{keys:?}");
        assert!(!shown.contains("ababab") && !shown.contains("171, 171"), "{shown}");
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn any_text_is_refused_or_has_keys(text in "(([0-9a-fé]{62,65}|[A-Za-z+/]{43}=|#.{0,9})\n){0,3}") {
            if let Ok(keys) = MasterKeys::parse(text.as_bytes()) {
                prop_assert_eq!(ids(&*keys.to_text()), Ok(keys.ids()));
            }
        }
    }
}
