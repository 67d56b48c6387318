//! Encryption at rest (chapter 10 section 2), and the checks that a node has the right key.
//!
//! No batch says which key encrypted it, and older peers do not compare keys. So a node also judges
//! its key by the stored messages, and where it has none, by the fingerprint in its data folder.
//!
//! | Key | Stored messages | Fingerprint | The node |
//! |---|---|---|---|
//! | none | | none | starts |
//! | none | | present | refuses |
//! | set | some decrypt | | starts, and writes the fingerprint |
//! | set | none decrypts | | refuses |
//! | set | none | the key's | starts, and judges by the first message that arrives |
//! | set | none | another | refuses |
//! | set | none | none | the same as with the key's, and takes no send while it is refilled |

mod aes;
mod samples;
mod watch;

use std::sync::Arc;

use biplane_partition_plane::cipher::SharedCipher;
use biplane_wire::Recycler;

use self::aes::Key;
pub(crate) use self::watch::Watch;
use self::watch::{Evidence, Watched};
use crate::config::{Config, ConfigError, Variables};
use crate::core::{Input, boot};
use crate::driver::node::BootError;
use crate::driver::os::mailbox::Post;
use crate::driver::queries::question::Status;
use crate::driver::storage::boot_folder::{BootFolder, FINGERPRINT};
use crate::driver::storage::file_disk::DataFolder;

/// The keys that a refusal names.
pub(crate) const SECTION: &str = "encryption.";
/// What to do about every refusal.
pub(crate) const ADVICE: &str = "set encryption.enabled and encryption.key (IGGY_ENCRYPTION_KEY) \
     as they were when the messages were stored, the same on all nodes; no message was changed. \
     Only if no node has an encrypted message, delete encryption.fingerprint in the data folder \
     to change them";
const DOES_NOT_DECRYPT: &str =
    "does not decrypt the stored messages: they have another key, or are not encrypted";

/// A key that nothing in the data folder speaks against.
pub(crate) struct Encryption {
    cipher: Arc<Watched>,
    evidence: Evidence,
}

impl Encryption {
    /// `None` with encryption off.
    ///
    /// # Errors
    /// The key, or its absence, does not fit the folder.
    pub(crate) fn open(
        config: &Config,
        variables: &Variables,
        folder: &DataFolder,
        memory: &Arc<dyn Recycler>,
    ) -> Result<Option<Self>, BootError> {
        let refused = |key: &str, reason: &str| {
            BootError::Config(ConfigError::Rule {
                key: format!("{SECTION}{key}"),
                reason: format!("{reason} (data folder {})", folder.path().display()),
            })
        };
        let stored = BootFolder::of(folder.path()).run(|it| boot::read(it, FINGERPRINT))?;
        if !config.encryption.enabled {
            let reason = "is false, but the messages are encrypted";
            return stored.map_or(Ok(None), |_| Err(refused("enabled", reason)));
        }
        let key = variables.encryption_key();
        let key = Key::new(&*key.ok_or_else(|| refused("key", "is missing"))?);
        let is_known = stored.as_ref().map(|it| it.trim() == key.fingerprint());
        let sampled = samples::decrypt(&key, folder.path());
        let is_trusted = match (sampled, is_known) {
            (Some(false), _) => return Err(refused("key", DOES_NOT_DECRYPT)),
            (None, Some(false)) => {
                return Err(refused("key", "is not the key of the last start"));
            }
            (Some(true), _) | (None, Some(true)) => true,
            // Nothing can arrive at a new single node.
            (None, None) => !config.cluster.enabled && !folder.path().join("streams").exists(),
        };
        if is_trusted && is_known != Some(true) {
            key.write_fingerprint(folder.path())?;
        }
        let (cipher, evidence) =
            Watched::new(key, is_trusted, sampled.is_some(), Arc::clone(memory));
        Ok(Some(Self { cipher, evidence }))
    }

    pub(crate) fn fingerprint(&self) -> String {
        self.cipher.key().fingerprint().to_owned()
    }

    /// For the partitions.
    pub(crate) fn cipher(&self) -> SharedCipher {
        SharedCipher::new(self.cipher.clone())
    }

    /// Goes on judging the key while the node runs, and asks it to stop if the key is wrong.
    pub(crate) fn watch(
        self,
        folder: &DataFolder,
        status: &Arc<Status>,
        stop: &Post<Input>,
    ) -> std::io::Result<Watch> {
        status.set_key_fingerprint(self.cipher.key().fingerprint());
        self.evidence.watch(folder.path(), status, stop)
    }
}
