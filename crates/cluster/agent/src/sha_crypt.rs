//! The hash that MySQL's `caching_sha2_password` stores. It is Ulrich Drepper's SHA-crypt with SHA-256, but with a salt of
//! 20 bytes, which the libraries for that algorithm cut to 16.

use ring::digest::{SHA256, digest};
use ring::rand::SystemRandom;

const ROUNDS: usize = 5000;
const DIGITS: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

pub(crate) fn with_new_salt(password: &[u8]) -> String {
    let random = ring::rand::generate::<[u8; 20]>(&SystemRandom::new());
    let salt = random
        .expect("the system has random numbers")
        .expose()
        .map(|byte| DIGITS[usize::from(byte) % 64]);
    format!("$A${:03X}${}{}", ROUNDS / 1000, String::from_utf8_lossy(&salt), hash(password, &salt))
}

fn sha(parts: &[&[u8]]) -> Vec<u8> {
    digest(&SHA256, &parts.concat()).as_ref().to_vec()
}

fn hash(password: &[u8], salt: &[u8]) -> String {
    let stretched =
        |sum: &[u8], like: &[u8]| sum.iter().copied().cycle().take(like.len()).collect::<Vec<u8>>();
    let alternate = sha(&[password, salt, password]);
    let bits = std::iter::successors(Some(password.len()), |rest| Some(rest >> 1))
        .take_while(|rest| *rest > 0);
    let by_bits: Vec<_> =
        bits.map(|rest| if rest & 1 == 1 { &alternate[..] } else { password }).collect();
    let mut sum = sha(&[password, salt, &stretched(&alternate, password), &by_bits.concat()]);
    let password = stretched(&sha(&[&password.repeat(password.len())]), password);
    let salt = stretched(&sha(&[&salt.repeat(16 + usize::from(sum[0]))]), salt);
    for round in 0..ROUNDS {
        let (first, last) = if round % 2 == 1 { (&password, &sum) } else { (&sum, &password) };
        let salt: &[u8] = if round % 3 == 0 { &[] } else { &salt };
        sum = sha(&[first, salt, if round % 7 == 0 { &[] } else { &password }, last]);
    }
    // Ten groups of three bytes that lie ten apart, each rotated one place further than the last, and then two bytes.
    let group = |at: usize| [0, 1, 2].map(|place| sum[at + 10 * ((place + 2 * at) % 3)]);
    let numbers = (0..10)
        .map(group)
        .chain([[0, sum[31], sum[30]]])
        .map(|[a, b, c]| u32::from_be_bytes([0, a, b, c]));
    let digits = numbers
        .flat_map(|number| [0, 6, 12, 18].map(|shift| DIGITS[(number >> shift) as usize % 64]));
    digits.take(43).map(char::from).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_specifications_example_has_its_hash() {
        assert_eq!(
            super::hash(b"Hello world!", b"saltstring"),
            "5B8vYYiY.CVt1RlTTf8KbXBH3hsxY/GNooZaBBGWEc5"
        );
    }
}
