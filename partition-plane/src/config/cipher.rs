//! The cipher that a host lends the plane for encryption at rest.

use std::fmt;
use std::panic::RefUnwindSafe;
use std::sync::Arc;

use biplane_journal::ReadBuffer;

/// Length of a nonce.
pub const NONCE_BYTES: usize = 12;
/// Length of a tag.
pub const TAG_BYTES: usize = 16;

/// An authenticated cipher with its key. The planes of one node share it.
pub trait Cipher: Send + Sync + RefUnwindSafe {
    /// Encrypts `text` in place, under a nonce that is never used again. `None` on failure.
    fn encrypt(&self, text: &mut [u8]) -> Option<([u8; NONCE_BYTES], [u8; TAG_BYTES])>;

    /// Decrypts `text` in place. False when the tag does not match.
    fn decrypt(&self, nonce: &[u8; NONCE_BYTES], text: &mut [u8], tag: &[u8; TAG_BYTES]) -> bool;

    /// Further keys, numbered from 0. They only decrypt, and recognise the retries of sends that
    /// were admitted under them.
    fn previous(&self, _number: usize) -> Option<&dyn Cipher> {
        None
    }

    /// False while the key may differ from that of the stored messages. Sends are refused then.
    fn is_trusted(&self) -> bool {
        true
    }

    /// A hash of `value` that only holders of the key can compute. Without one, only the node that
    /// admitted a send can tell its retry from other content.
    fn keyed_hash(&self, _value: u64) -> Option<u64> {
        None
    }

    /// Room for `len` bytes of decrypted messages. It need not be zeroed.
    fn buffer(&self, len: usize) -> ReadBuffer {
        ReadBuffer::zeroed(len)
    }

    /// Sees every batch that commits here, so that the host can check its key against it.
    fn on_committed(&self, _batch: &[u8]) {}
}

/// The key that encrypts, and then the previous ones.
pub(crate) fn all_keys(cipher: &dyn Cipher) -> impl Iterator<Item = &dyn Cipher> {
    std::iter::once(cipher).chain((0..).map_while(|number| cipher.previous(number)))
}

/// A [`Cipher`] as an option of the plane. Only clones are equal.
#[derive(Clone)]
pub struct SharedCipher(Arc<dyn Cipher>);

impl SharedCipher {
    /// Shares `cipher`.
    pub fn new(cipher: Arc<dyn Cipher>) -> Self {
        Self(cipher)
    }

    pub(crate) fn get(&self) -> &dyn Cipher {
        &*self.0
    }
}

impl fmt::Debug for SharedCipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SharedCipher")
    }
}

impl PartialEq for SharedCipher {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for SharedCipher {}
