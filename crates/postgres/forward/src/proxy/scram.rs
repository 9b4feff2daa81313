//! SCRAM-SHA-256 (RFC 5802) without the password (F2).
//!
//! A client's proof is its `ClientKey`, masked with a signature that anyone who has the stored verifier can compute.
//! The proxy sees the proof, gets the verifier from the replica, and so recovers the key that the writer asks for.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::{digest, hmac};
use zeroize::Zeroizing;

pub(super) const PLAIN: &str = "SCRAM-SHA-256";
pub(super) const BOUND: &str = "SCRAM-SHA-256-PLUS";

type Key = Zeroizing<[u8; 32]>;

fn sign(key: &[u8], message: &[u8]) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), message)
}

fn decode(text: &str) -> Option<Key> {
    let bytes = Zeroizing::new(STANDARD.decode(text).ok()?);
    bytes.as_slice().try_into().ok().map(Zeroizing::new)
}

/// Turns a key into a proof, or a proof into the key.
fn mask(value: &Key, stored: &[u8], messages: &str) -> Key {
    let signature = sign(stored, messages.as_bytes());
    Zeroizing::new(std::array::from_fn(|at| value[at] ^ signature.as_ref()[at]))
}

/// A client's exchange with the replica.
#[derive(Default)]
pub(super) struct Transcript {
    pub client_first: String,
    pub server_first: String,
    pub client_final: String,
}

/// What is needed to log in as a role. It is kept in memory for one session.
pub(super) struct Keys {
    client: Key,
    server: Key,
    /// The client has verified the replica by channel binding, so the proxy must do so with the writer.
    pub is_bound: bool,
}

impl Keys {
    /// Recovers the keys from a successful exchange and `SCRAM-SHA-256$iterations:salt$StoredKey:ServerKey`.
    pub fn recover(transcript: &Transcript, verifier: &str) -> Option<Keys> {
        let keys = verifier.strip_prefix(PLAIN)?.rsplit_once('$')?.1.split_once(':')?;
        let (stored, server) = (decode(keys.0)?, decode(keys.1)?);
        let bare = transcript.client_first.splitn(3, ',').nth(2)?;
        let (unproven, proof) = transcript.client_final.rsplit_once(",p=")?;
        let messages = format!("{bare},{},{unproven}", transcript.server_first);
        let client = mask(&decode(proof)?, &*stored, &messages);
        let is_right = digest::digest(&digest::SHA256, &*client).as_ref() == stored.as_slice();
        is_right.then(|| Keys {
            client,
            server,
            is_bound: transcript.client_first.starts_with("p="),
        })
    }
}

/// The proxy's exchange with the writer.
pub(super) struct Exchange<'a> {
    keys: &'a Keys,
    /// The GS2 header, then the channel binding data.
    header: &'static str,
    binding: &'a [u8],
    nonce: String,
    /// `AuthMessage`, once the proof has been made.
    messages: Option<String>,
}

impl<'a> Exchange<'a> {
    /// `binding` is the writer's `tls-server-end-point` data, if the exchange is to be bound to it.
    pub fn new(keys: &'a Keys, binding: Option<&'a [u8]>) -> Option<Exchange<'a>> {
        let nonce: [u8; 48] = ring::rand::generate(&ring::rand::SystemRandom::new()).ok()?.expose();
        let header = if binding.is_some() { "p=tls-server-end-point,," } else { "n,," };
        let (binding, nonce) = (binding.unwrap_or_default(), STANDARD.encode(nonce));
        Some(Exchange { keys, header, binding, nonce, messages: None })
    }

    pub fn first(&self) -> String {
        format!("{}n=,r={}", self.header, self.nonce)
    }

    /// The final message; none if the server's first is malformed.
    pub fn prove(&mut self, server_first: &str) -> Option<String> {
        let nonce = server_first.strip_prefix("r=")?.split(',').next()?;
        nonce.strip_prefix(&self.nonce)?;
        let binding = STANDARD.encode([self.header.as_bytes(), self.binding].concat());
        let unproven = format!("c={binding},r={nonce}");
        let messages =
            self.messages.insert(format!("n=,r={},{server_first},{unproven}", self.nonce));
        let stored = digest::digest(&digest::SHA256, &*self.keys.client);
        let proof = mask(&self.keys.client, stored.as_ref(), messages);
        Some(format!("{unproven},p={}", STANDARD.encode(proof.as_slice())))
    }

    /// Whether the server's final message shows that it has the verifier.
    pub fn verify(&self, server_final: &str) -> bool {
        let signature = server_final.strip_prefix("v=").and_then(decode);
        let key = hmac::Key::new(hmac::HMAC_SHA256, &*self.keys.server);
        signature.zip(self.messages.as_ref()).is_some_and(|(signature, messages)| {
            hmac::verify(&key, messages.as_bytes(), &*signature).is_ok()
        })
    }
}
