//! SCRAM-SHA-256 for any password, even an empty one, and verifiers that are cheap to check.

use std::num::NonZeroU32;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::{digest, hmac, pbkdf2};

pub const MECHANISM: &str = "SCRAM-SHA-256";
/// The client's first message, after the header that declines channel binding.
const FIRST_BARE: &str = "n=,r=thenonceofatestclient";
const ITERATIONS: NonZeroU32 = NonZeroU32::new(2).expect("it is not zero");

struct Keys {
    client: hmac::Tag,
    stored: digest::Digest,
    server: hmac::Tag,
}

fn sign(key: &[u8], text: &str) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes())
}

fn derive(password: &str, salt: &[u8], iterations: NonZeroU32) -> Keys {
    let mut salted = [0; 32];
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, iterations, salt, password.as_bytes(), &mut salted);
    let client = sign(&salted, "Client Key");
    let stored = digest::digest(&digest::SHA256, client.as_ref());
    Keys { client, stored, server: sign(&salted, "Server Key") }
}

/// What `pg_authid` stores.
pub fn verifier(password: &str, salt: &[u8]) -> String {
    let keys = derive(password, salt, ITERATIONS);
    let [salt, stored, server] =
        [salt, keys.stored.as_ref(), keys.server.as_ref()].map(|bytes| STANDARD.encode(bytes));
    format!("{MECHANISM}${ITERATIONS}:{salt}${stored}:{server}")
}

pub fn first_message() -> String {
    format!("n,,{FIRST_BARE}")
}

/// The answer to the server's challenge, unless that is malformed.
pub fn final_message(password: &str, challenge: &str) -> Option<String> {
    let attribute = |prefix: &str| challenge.split(',').find_map(|part| part.strip_prefix(prefix));
    let salt = STANDARD.decode(attribute("s=")?).ok()?;
    let keys = derive(password, &salt, attribute("i=")?.parse().ok()?);
    let head = format!("c=biws,r={}", attribute("r=")?);
    let signature = sign(keys.stored.as_ref(), &format!("{FIRST_BARE},{challenge},{head}"));
    let pairs = keys.client.as_ref().iter().zip(signature.as_ref());
    let proof: Vec<u8> = pairs.map(|(key, signed)| key ^ signed).collect();
    Some(format!("{head},p={}", STANDARD.encode(proof)))
}
