//! A secret wrapped by each master key.
//!
//! A checksum and the keys' ids tell corruption from a wrong key before anything is decrypted (rule E3).

use ring::digest::{SHA256, digest};
use zeroize::Zeroizing;

use crate::error::KeyError;
use crate::key::{KeyId, OVERHEAD};
use crate::master::{KEYS_MAX, MasterKeys};

const MAGIC: [u8; 8] = *b"6fKEY\0\0\x01";
const CHECKSUM: usize = 8;
const ID: usize = size_of::<KeyId>();

fn checksum(content: &[u8]) -> [u8; CHECKSUM] {
    let digest = digest(&SHA256, content);
    std::array::from_fn(|at| digest.as_ref()[at])
}

/// Wraps `secret`. `context` names its place: it unwraps only with the same.
#[must_use]
pub fn wrap(masters: &MasterKeys, context: &[u8], secret: &[u8]) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    out.push(masters.keys().len() as u8);
    for master in masters.keys() {
        let mut sealed = secret.to_vec();
        master.seal(context, &mut sealed);
        out.extend_from_slice(&master.id().0);
        out.extend_from_slice(&sealed);
    }
    let checksum = checksum(&out);
    out.extend_from_slice(&checksum);
    out
}

/// Each master key's id with the secret as it has sealed it.
fn parse(wrapped: &[u8]) -> Result<Vec<(KeyId, &[u8])>, KeyError> {
    let truncated = || KeyError::Corrupt("it is truncated");
    let (content, found) = wrapped.split_last_chunk::<CHECKSUM>().ok_or_else(truncated)?;
    if *found != checksum(content) {
        return Err(KeyError::Corrupt("checksum mismatch"));
    }
    let rest = content.strip_prefix(&MAGIC).ok_or(KeyError::Corrupt("unknown format"))?;
    let (count, entries) = rest.split_first().ok_or_else(truncated)?;
    let count = usize::from(*count);
    let each = entries.len() / count.max(1);
    if count > KEYS_MAX || each * count != entries.len() || each < ID + OVERHEAD {
        return Err(KeyError::Corrupt("invalid length"));
    }
    let entries = entries.chunks(each).filter_map(<[u8]>::split_first_chunk);
    Ok(entries.map(|(id, sealed)| (KeyId(*id), sealed)).collect())
}

/// The master keys that open `wrapped`, newest first.
///
/// # Errors
/// When it is corrupt.
pub fn wrapped_by(wrapped: &[u8]) -> Result<Vec<KeyId>, KeyError> {
    Ok(parse(wrapped)?.into_iter().map(|(id, _)| id).collect())
}

/// The secret.
///
/// # Errors
/// When there is no master key, none fits, or `wrapped` is corrupt or from another place.
pub fn unwrap(
    masters: Option<&MasterKeys>,
    context: &[u8],
    wrapped: &[u8],
) -> Result<Zeroizing<Vec<u8>>, KeyError> {
    let entries = parse(wrapped)?;
    let needed = entries.iter().map(|(id, _)| *id).collect();
    let Some(masters) = masters else { return Err(KeyError::Missing { needed }) };
    for master in masters.keys() {
        if let Some((_, sealed)) = entries.iter().find(|(id, _)| *id == master.id()) {
            let mut secret = Zeroizing::new(sealed.to_vec());
            return match master.open(context, &mut secret) {
                Ok(()) => Ok(secret),
                Err(_) => Err(KeyError::Corrupt("it was changed, or copied from another place")),
            };
        }
    }
    Err(KeyError::Wrong { needed, configured: masters.ids() })
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn either_key_of_a_rotation_unwraps_and_others_are_named_as_wrong() {
        let old = MasterKeys::generate();
        let both = old.with_new_key().expect("room");
        let wrapped = wrap(&both, b"here", b"secret");
        assert_eq!(wrapped_by(&wrapped), Ok(both.ids()));
        for masters in [&old, &both, &both.only_newest()] {
            assert_eq!(*unwrap(Some(masters), b"here", &wrapped).expect("fits"), b"secret");
        }
        let (other, needed) = (MasterKeys::generate(), both.ids());
        let wrong = KeyError::Wrong { needed: needed.clone(), configured: other.ids() };
        assert_eq!(unwrap(Some(&other), b"here", &wrapped), Err(wrong));
        assert_eq!(unwrap(None, b"here", &wrapped), Err(KeyError::Missing { needed }));
        assert!(matches!(unwrap(Some(&both), b"there", &wrapped), Err(KeyError::Corrupt(_))));
    }

    #[test]
    fn corruption_is_never_taken_for_a_wrong_key() {
        let masters = MasterKeys::generate();
        let wrapped = wrap(&masters, b"", b"secret");
        for at in 0..wrapped.len() {
            let mut changed = wrapped.clone();
            changed[at] ^= 0x10;
            for bytes in [&changed[..], &wrapped[..at]] {
                assert!(matches!(unwrap(Some(&masters), b"", bytes), Err(KeyError::Corrupt(_))));
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn any_content_under_a_valid_checksum_is_refused(count in 0u8..10, rest in vec(any::<u8>(), 0..200)) {
            let mut bytes = [&MAGIC[..], &[count], &rest].concat();
            bytes.extend(checksum(&bytes));
            prop_assert!(unwrap(Some(&MasterKeys::generate()), b"", &bytes).is_err());
        }
    }
}
