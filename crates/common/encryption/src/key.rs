//! A 256-bit key, and authenticated encryption with it.
//!
//! Each message gets its own AES-256-GCM key, derived with HKDF-SHA-256 from the key and a random 192-bit
//! salt. There is no counter that a restart, a restored disk or a second process could repeat (rule E1).

use std::fmt;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce};
use ring::hkdf::{HKDF_SHA256, Prk};
use ring::rand::{SecureRandom as _, SystemRandom};
use zeroize::Zeroizing;

const SALT: usize = 24;
const TAG: usize = 16;
/// Bytes that sealing adds to a message.
pub const OVERHEAD: usize = TAG + SALT;

/// A secret key. `Debug` shows only its id.
#[derive(Clone)]
pub struct Key {
    bytes: Zeroizing<[u8; Key::SIZE]>,
    prk: Prk,
}

/// Names a key without revealing it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId(pub [u8; 8]);

/// The message was changed, or sealed with another key or context.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("authentication failed")]
pub struct Unauthentic;

fn fill_random(bytes: &mut [u8]) {
    SystemRandom::new().fill(bytes).expect("the kernel provides random numbers");
}

/// Safe because no message key is used twice.
fn zero_nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

impl Key {
    /// Bytes of a key.
    pub const SIZE: usize = 32;

    /// A new random key.
    #[must_use]
    pub fn generate() -> Key {
        let mut bytes = Zeroizing::new([0; Key::SIZE]);
        fill_random(&mut *bytes);
        Key::new(&bytes)
    }

    /// The key with these bytes, which must be random.
    #[must_use]
    pub fn new(bytes: &[u8; Key::SIZE]) -> Key {
        Key { bytes: Zeroizing::new(*bytes), prk: Prk::new_less_safe(HKDF_SHA256, bytes) }
    }

    /// The same for a slice; `None` if it has another length.
    #[must_use]
    pub fn from_slice(bytes: &[u8]) -> Option<Key> {
        bytes.try_into().ok().map(Key::new)
    }

    /// The secret bytes, to be wrapped by another key.
    #[must_use]
    pub fn expose(&self) -> &[u8; Key::SIZE] {
        &self.bytes
    }

    /// Its public name.
    #[must_use]
    pub fn id(&self) -> KeyId {
        let mut derived = [0; 32];
        let expanded = self.prk.expand(&[b"sixfold key id"], HKDF_SHA256);
        expanded.and_then(|okm| okm.fill(&mut derived)).expect("one hash is within HKDF's limit");
        KeyId(std::array::from_fn(|at| derived[at]))
    }

    fn message_key(&self, salt: &[u8]) -> LessSafeKey {
        let info = [b"sixfold message".as_slice(), salt];
        let okm = self.prk.expand(&info, &AES_256_GCM).expect("one key is within HKDF's limit");
        LessSafeKey::new(okm.into())
    }

    /// Encrypts `message` in place and appends [`OVERHEAD`] bytes. It opens only with the same `context`.
    pub fn seal(&self, context: &[u8], message: &mut Vec<u8>) {
        let mut salt = [0; SALT];
        fill_random(&mut salt);
        let key = self.message_key(&salt);
        let tag = key.seal_in_place_separate_tag(zero_nonce(), Aad::from(context), message);
        message.reserve(OVERHEAD);
        message.extend_from_slice(tag.expect("a message is below 64 GiB").as_ref());
        message.extend_from_slice(&salt);
    }

    /// Reverses [`Key::seal`] in place.
    ///
    /// # Errors
    /// When it was changed, or key or context differ; `sealed` is then unusable.
    pub fn open(&self, context: &[u8], sealed: &mut Vec<u8>) -> Result<(), Unauthentic> {
        let length = sealed.len().checked_sub(OVERHEAD).ok_or(Unauthentic)?;
        let (message, salt) = sealed.split_at_mut(length + TAG);
        let key = self.message_key(salt);
        key.open_in_place(zero_nonce(), Aad::from(context), message).map_err(|_| Unauthentic)?;
        sealed.truncate(length);
        Ok(())
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.id())
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", u64::from_be_bytes(self.0))
    }
}

impl fmt::Debug for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Ids as alternatives, for messages.
pub(crate) fn list(ids: &[KeyId]) -> String {
    ids.iter().map(KeyId::to_string).collect::<Vec<_>>().join(" or ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_opens_only_unchanged_with_its_key_and_context() {
        let (key, plain) = (Key::generate(), b"a row of a table".to_vec());
        let seal = || {
            let mut sealed = plain.clone();
            key.seal(b"here", &mut sealed);
            sealed
        };
        let open = |key: &Key, context: &[u8], mut sealed: Vec<u8>| {
            key.open(context, &mut sealed).map(|()| sealed)
        };
        let sealed = seal();
        assert_eq!(sealed.len(), plain.len() + OVERHEAD);
        assert_ne!(sealed[..plain.len()], seal()[..plain.len()], "a key stream was used twice");
        assert_eq!(open(&key, b"here", sealed.clone()), Ok(plain.clone()));
        assert_eq!(open(&key, b"there", sealed.clone()), Err(Unauthentic));
        assert_eq!(open(&Key::generate(), b"here", sealed.clone()), Err(Unauthentic));
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert_eq!(open(&key, b"here", changed), Err(Unauthentic), "byte {at}");
            assert_eq!(open(&key, b"here", sealed[..at].to_vec()), Err(Unauthentic), "cut at {at}");
        }
    }
}
