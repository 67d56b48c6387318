//! The interface for encryption at rest. The host implements the cipher and owns the keys, so this
//! crate contains no cryptography.

use std::fmt;
use std::sync::Arc;

use biplane_journal::ReadBuffer;

/// Length of a nonce.
pub const NONCE_BYTES: usize = 12;
/// Length of an authentication tag.
pub const TAG_BYTES: usize = 16;

/// An authenticated cipher with its key. The planes of one node share it.
pub trait Cipher: Send + Sync {
    /// Encrypts `text` in place, with a nonce that is never used again. Returns the nonce and the
    /// tag, or `None` on failure.
    fn encrypt(&self, text: &mut [u8]) -> Option<([u8; NONCE_BYTES], [u8; TAG_BYTES])>;

    /// Decrypts `text` in place. Returns `false` if the tag does not match.
    fn decrypt(&self, nonce: &[u8; NONCE_BYTES], text: &mut [u8], tag: &[u8; TAG_BYTES]) -> bool;

    /// Returns an earlier key, numbered from 0. Earlier keys only decrypt, and recognise retries of
    /// the sends that were admitted with them.
    fn previous(&self, _number: usize) -> Option<&dyn Cipher> {
        None
    }

    /// Returns `false` while the key may differ from the key of the stored messages. The plane
    /// refuses sends in that state.
    fn is_trusted(&self) -> bool {
        true
    }

    /// Returns a hash of `value` that cannot be computed without the key. If this returns `None`,
    /// only the node that admitted a send can distinguish its retry from a different request.
    fn keyed_hash(&self, _value: u64) -> Option<u64> {
        None
    }

    /// Allocates a buffer for `len` bytes of decrypted messages. It need not be zeroed.
    fn buffer(&self, len: usize) -> ReadBuffer {
        ReadBuffer::zeroed(len)
    }

    /// Is called with every batch that commits on this node. By trying to decrypt it, the host can
    /// check that its key is the one that the primary encrypts with.
    fn on_committed(&self, _batch: &[u8]) {}
}

/// Returns the key that encrypts, followed by the earlier keys.
pub(crate) fn all_keys(cipher: &dyn Cipher) -> impl Iterator<Item = &dyn Cipher> {
    std::iter::once(cipher).chain((0..).map_while(|number| cipher.previous(number)))
}

/// A [`Cipher`] in a form that fits into the plane's options. It equals only its own clones.
#[derive(Clone)]
pub struct SharedCipher(Arc<dyn Cipher>);

impl SharedCipher {
    /// Wraps `cipher`.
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
