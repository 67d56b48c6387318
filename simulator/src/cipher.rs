//! A cipher for encryption at rest that is quick, repeats with the seed, and protects nothing.

use std::sync::atomic::{AtomicU64, Ordering};

use biplane_partition_plane::cipher::{Cipher, NONCE_BYTES, TAG_BYTES};
use biplane_wire::xxh3;

pub(crate) struct ToyCipher {
    next_nonce: AtomicU64,
}

impl ToyCipher {
    pub(crate) fn new(seed: u64) -> Self {
        let next_nonce = AtomicU64::new(seed);
        Self { next_nonce }
    }
}

impl Cipher for ToyCipher {
    fn encrypt(&self, text: &mut [u8]) -> Option<([u8; NONCE_BYTES], [u8; TAG_BYTES])> {
        let mut nonce = [0; NONCE_BYTES];
        let number = self.next_nonce.fetch_add(1, Ordering::Relaxed);
        nonce[..8].copy_from_slice(&number.to_le_bytes());
        let tag = tag_of(text);
        scramble(&nonce, text);
        Some((nonce, tag))
    }

    fn keyed_hash(&self, value: u64) -> Option<u64> {
        Some(!value)
    }

    fn decrypt(&self, nonce: &[u8; NONCE_BYTES], text: &mut [u8], tag: &[u8; TAG_BYTES]) -> bool {
        scramble(nonce, text);
        tag_of(text) == *tag
    }
}

fn scramble(nonce: &[u8; NONCE_BYTES], text: &mut [u8]) {
    let key = (xxh3(nonce) | 1).to_le_bytes();
    for (byte, key) in text.iter_mut().zip(key.iter().cycle()) {
        *byte ^= key;
    }
}

fn tag_of(text: &[u8]) -> [u8; TAG_BYTES] {
    u128::from(xxh3(text)).to_le_bytes()
}

/// The plain text of a stored payload or of stored user headers; `None` if they are not encrypted.
pub(crate) fn decrypted(field: &[u8]) -> Option<Vec<u8>> {
    let (nonce, rest) = field.split_first_chunk()?;
    let (text, tag) = rest.split_last_chunk()?;
    let mut text = text.to_vec();
    let cipher = ToyCipher::new(0);
    cipher.decrypt(nonce, &mut text, tag).then_some(text)
}
