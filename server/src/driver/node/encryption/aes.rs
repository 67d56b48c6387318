//! AES-256-GCM under the configured key, and its nonces.

use std::cell::Cell;
use std::path::Path;

use biplane_partition_plane::cipher::{Cipher, NONCE_BYTES, TAG_BYTES};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, Tag, UnboundKey};

use crate::driver::os::atomic_file::ORDINARY;
use crate::driver::storage::boot_folder::{self, FINGERPRINT};
use crate::driver::storage::file_disk::FolderError;

const FINGERPRINT_CONTEXT: &str = "biplane encryption at rest: fingerprint of the key";
const HASH_CONTEXT: &str = "biplane encryption at rest: hashes of requests";

thread_local! {
    /// The last nonce of this thread, in the low 96 bits.
    static NONCE: Cell<Option<u128>> = const { Cell::new(None) };
}

/// Each thread counts up from a random nonce. That takes no system call, and two runs of nonces
/// overlap far less often than single random ones collide.
fn next_nonce() -> Option<[u8; NONCE_BYTES]> {
    let last = NONCE.get().or_else(|| {
        let mut random = [0; 16];
        getrandom::fill(&mut random).ok()?;
        Some(u128::from_le_bytes(random))
    })?;
    let next = last.wrapping_add(1);
    NONCE.set(Some(next));
    next.to_le_bytes().first_chunk().copied()
}

pub(super) struct Key {
    aead: LessSafeKey,
    hash_key: [u8; 32],
    fingerprint: String,
}

impl Key {
    pub(super) fn new(bytes: &[u8; 32]) -> Self {
        let key = UnboundKey::new(&AES_256_GCM, bytes).expect("a key of 256 bits");
        let derived = blake3::derive_key(FINGERPRINT_CONTEXT, bytes);
        Self {
            aead: LessSafeKey::new(key),
            hash_key: blake3::derive_key(HASH_CONTEXT, bytes),
            fingerprint: blake3::Hash::from(derived).to_string(),
        }
    }

    /// Tells keys apart, and reveals nothing of them.
    pub(super) fn fingerprint(&self) -> &str {
        &self.fingerprint
    }
}

pub(super) fn write_fingerprint(fingerprint: &str, folder: &Path) -> Result<(), FolderError> {
    let path = folder.join(FINGERPRINT);
    let written = boot_folder::replace(&path, format!("{fingerprint}\n").as_bytes(), ORDINARY);
    written.map_err(|source| FolderError::Unusable { path, source })
}

impl Cipher for Key {
    fn encrypt(&self, text: &mut [u8]) -> Option<([u8; NONCE_BYTES], [u8; TAG_BYTES])> {
        let nonce = next_nonce()?;
        let unique = Nonce::assume_unique_for_key(nonce);
        let tag = self
            .aead
            .seal_in_place_separate_tag(unique, Aad::empty(), text);
        Some((nonce, tag.ok()?.as_ref().try_into().ok()?))
    }

    fn decrypt(&self, nonce: &[u8; NONCE_BYTES], text: &mut [u8], tag: &[u8; TAG_BYTES]) -> bool {
        let (nonce, tag) = (Nonce::assume_unique_for_key(*nonce), Tag::from(*tag));
        let opened = self
            .aead
            .open_in_place_separate_tag(nonce, Aad::empty(), tag, text, 0..);
        opened.is_ok()
    }

    fn keyed_hash(&self, value: u64) -> Option<u64> {
        let hash = blake3::keyed_hash(&self.hash_key, &value.to_le_bytes());
        hash.as_bytes()
            .first_chunk()
            .copied()
            .map(u64::from_le_bytes)
    }
}
