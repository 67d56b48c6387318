//! A node's encryption keys as a command sees them, which checks them ahead of the node's start.

use std::path::Path;

use biplane_partition_plane::cipher::{Cipher, NONCE_BYTES, TAG_BYTES};

use super::aes::Key;
use super::{AcceptedKeys, configured_keys, fingerprints};
use crate::config::{Config, ConfigError, Variables};
use crate::driver::node::BootError;

/// The keys that a start with this process's variables would have.
pub(crate) struct VisibleKeys {
    config: Config,
    variables: Variables,
}

impl VisibleKeys {
    /// Returns `None` if neither the configuration file nor a variable has `encryption.key`.
    ///
    /// # Errors
    /// The file cannot be read, or a key has a wrong form.
    pub(crate) fn read(file: Option<&Path>) -> Result<Option<Self>, ConfigError> {
        let mut variables = Variables::of_process()?;
        let config = Config::with_visible_keys(file, &mut variables)?;
        Ok(config.map(|config| Self { config, variables }))
    }

    /// Checks the keys against a data folder as a start does. A node may run on the folder.
    ///
    /// # Errors
    /// [`BootError::Config`] if a start would refuse the keys. Any other error means that the
    /// folder cannot be read.
    pub(crate) fn check(&self, folder: &Path) -> Result<(), BootError> {
        AcceptedKeys::of(&self.config, &self.variables, folder).map(drop)
    }

    /// Whether a start has the key with this fingerprint, or may do without it.
    pub(crate) fn covers(&self, fingerprint: &str) -> bool {
        let keys = configured_keys(&self.variables).unwrap_or_default();
        let retired = &self.config.encryption.retired_keys;
        self.config.encryption.enabled
            && (fingerprints(&keys).contains(fingerprint) || retired.contains(fingerprint))
    }

    /// Returns the key and the previous keys, for a command that decrypts stored messages.
    pub(crate) fn cipher(&self) -> Option<Box<dyn Cipher>> {
        Some(Box::new(DecryptingKeys(configured_keys(&self.variables)?)))
    }
}

/// The key, and then the previous keys.
struct DecryptingKeys(Vec<Key>);

impl Cipher for DecryptingKeys {
    fn encrypt(&self, _text: &mut [u8]) -> Option<([u8; NONCE_BYTES], [u8; TAG_BYTES])> {
        None
    }

    fn decrypt(&self, nonce: &[u8; NONCE_BYTES], text: &mut [u8], tag: &[u8; TAG_BYTES]) -> bool {
        self.0[0].decrypt(nonce, text, tag)
    }

    fn previous(&self, number: usize) -> Option<&dyn Cipher> {
        Some(self.0.get(number + 1)?)
    }
}
