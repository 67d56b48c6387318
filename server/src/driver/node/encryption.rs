//! Encryption at rest (chapter 10 section 2), and the checks that a node has the right key.
//!
//! No batch says which key encrypted it, and Apache Iggy peers do not compare keys. So a node also
//! checks its key against the stored messages, and where it has none, against the fingerprint in
//! its data folder.
//!
//! | Key | Stored messages | Fingerprint | The node |
//! |---|---|---|---|
//! | none | | none | starts |
//! | none | | present | refuses |
//! | set | some decrypt | | starts, and writes the fingerprint |
//! | set | none decrypts | | refuses |
//! | set | none | the key's | starts, and checks the key against the first message that arrives |
//! | set | none | another | refuses |
//! | set | none | none | the same as with the key's, and takes no send while it is refilled |
//!
//! A previous key counts as the key does. Once the key has changed, the node also refuses to start
//! without any key of its [record](UsedKeys) that the operator has not retired.

mod aes;
mod samples;
mod visible_keys;
mod watch;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use biplane_partition_plane::REGISTRY_FILE;
use biplane_partition_plane::cipher::SharedCipher;
use biplane_wire::Recycler;

use self::aes::Key;
pub(crate) use self::visible_keys::VisibleKeys;
pub(crate) use self::watch::Watch;
use self::watch::{Evidence, Proof, Watched};
use crate::config::{Config, ConfigError, Variables};
use crate::core::boot::formats::CURRENT_CONFIG;
use crate::core::used_keys::{OtherKeys, UsedKeys};
use crate::core::{Input, boot};
use crate::driver::node::BootError;
use crate::driver::os::mailbox::Post;
use crate::driver::queries::question::Status;
use crate::driver::storage::boot_folder::{BootFolder, FINGERPRINT};
use crate::driver::storage::file_disk::{DataFolder, FileView};

/// The keys that a refusal names.
pub(crate) const SECTION: &str = "encryption.";
/// What to do about every refusal.
pub(crate) const ADVICE: &str = "set encryption.enabled and encryption.key (IGGY_ENCRYPTION_KEY) \
     as they were when the messages were stored, the same on all nodes; no message was changed. \
     After a change of the key, keep the earlier ones in encryption.previous_keys, or give up \
     their messages by naming their fingerprints in encryption.retired_keys. Only if no node has \
     an encrypted message, delete encryption.fingerprint and encryption.keys in the data folder \
     to begin anew";
const DOES_NOT_DECRYPT: &str =
    "does not decrypt the stored messages: they have another key, or are not encrypted";

/// Encryption keys that are consistent with the data folder.
pub(crate) struct Encryption {
    cipher: Arc<Watched>,
    evidence: Evidence,
    other_keys: OtherKeys,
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
        let Some(accepted) = AcceptedKeys::of(config, variables, folder.path())? else {
            return Ok(None);
        };
        let AcceptedKeys {
            keys,
            proof,
            has_retired,
            other_keys,
            new_fingerprint,
        } = accepted;
        if let Some(fingerprint) = new_fingerprint {
            aes::write_fingerprint(&fingerprint, folder.path())?;
        }
        let (cipher, evidence) = Watched::new(keys, proof, has_retired, Arc::clone(memory));
        Ok(Some(Self {
            cipher,
            evidence,
            other_keys,
        }))
    }

    pub(crate) fn fingerprint(&self) -> String {
        self.cipher.key().fingerprint().to_owned()
    }

    pub(crate) fn other_keys(&self) -> OtherKeys {
        self.other_keys.clone()
    }

    /// For the partitions.
    pub(crate) fn cipher(&self) -> SharedCipher {
        SharedCipher::new(self.cipher.clone())
    }

    /// Keeps checking the key while the node runs, and asks it to stop if the key is wrong.
    pub(crate) fn watch(
        self,
        folder: &DataFolder,
        status: &Arc<Status>,
        stop: &Post<Input>,
    ) -> std::io::Result<Watch> {
        self.evidence.watch(folder.path(), status, stop)
    }
}

/// Whether a single node of Apache Iggy has run last on the folder, with encryption. It writes no
/// fingerprint, so only its record of the configuration in effect shows that.
fn has_iggy_encrypted(config: &Config, folder: &Path) -> bool {
    let record = folder.join(&config.runtime.path).join(CURRENT_CONFIG);
    let is_enabled = |text: String| text.contains("\n[encryption]\nenabled = true\n");
    !config.cluster.enabled
        && !folder.join(REGISTRY_FILE).exists()
        && std::fs::read_to_string(record).is_ok_and(is_enabled)
}

/// The configured keys, and what the data folder shows of them.
struct AcceptedKeys {
    /// The first one encrypts.
    keys: Vec<Key>,
    proof: Proof,
    has_retired: bool,
    other_keys: OtherKeys,
    /// The fingerprint that a start must write into the folder.
    new_fingerprint: Option<String>,
}

impl AcceptedKeys {
    /// Applies the rules of this module, and changes nothing in the folder. `None` with encryption
    /// off.
    fn of(
        config: &Config,
        variables: &Variables,
        folder: &Path,
    ) -> Result<Option<Self>, BootError> {
        let refused = |key: &str, reason: &str| {
            BootError::Config(ConfigError::Rule {
                key: format!("{SECTION}{key}"),
                reason: format!("{reason} (data folder {})", folder.display()),
            })
        };
        let stored = BootFolder::of(folder).run(|it| boot::read(it, FINGERPRINT))?;
        let stored = stored.map(|text| text.trim().to_owned());
        let used = UsedKeys::read(&FileView::of(folder));
        let is_encrypted = stored.is_some() || !used.is_empty();
        if !config.encryption.enabled {
            return if is_encrypted || has_iggy_encrypted(config, folder) {
                Err(refused(
                    "enabled",
                    "is false, but the messages are encrypted",
                ))
            } else {
                Ok(None)
            };
        }
        let keys = configured_keys(variables).ok_or_else(|| refused("key", "is missing"))?;
        let held = fingerprints(&keys);
        let retired = &config.encryption.retired_keys;
        let is_given = |key: &String| held.contains(key) || retired.contains(key);
        if let Some(lacking) = used.required().find(|key| !is_given(key)) {
            let reason = format!("lacks a key that has been used, with the fingerprint {lacking}");
            return Err(refused("previous_keys", &reason));
        }

        // The messages of a retired key decrypt with none, and say nothing about the others.
        let has_retired = used.has_retired() || !retired.is_empty();
        let sampled = samples::decrypting(&keys, folder)
            .filter(|found| !(found.is_empty() && has_retired && is_encrypted));
        let is_known = !used.is_empty() || stored.as_ref().is_some_and(is_given);
        let folders_key = stored
            .iter()
            .map(|key| {
                format!(
                    "; the folder's key has the fingerprint {}",
                    key.escape_debug()
                )
            })
            .collect::<String>();
        let proven = match sampled.as_deref() {
            Some([]) => return Err(refused("key", &format!("{DOES_NOT_DECRYPT}{folders_key}"))),
            Some([key, ..]) => Some(*key),
            None if is_encrypted && !is_known => {
                return Err(refused(
                    "key",
                    &format!("is not the key of the last start{folders_key}"),
                ));
            }
            // Nothing can arrive at a new single node.
            None => {
                (!config.cluster.enabled && !folder.join("streams").exists()).then_some(&keys[0])
            }
        };
        let mut found = fingerprints(sampled.iter().flatten().copied());
        found.extend(stored.filter(is_given));
        let new_fingerprint = proven
            .filter(|_| !is_known)
            .map(|key| key.fingerprint().to_owned());
        found.extend(new_fingerprint.clone());
        let proof = match sampled {
            Some(_) => Proof::Message,
            None if is_known || proven.is_some() => Proof::Fingerprint,
            None => Proof::None,
        };
        let other_keys = OtherKeys {
            previous: fingerprints(&keys[1..]),
            retired: retired.clone(),
            found,
        };
        Ok(Some(Self {
            keys,
            proof,
            has_retired,
            other_keys,
            new_fingerprint,
        }))
    }
}

/// The key that encrypts, and then the previous keys.
fn configured_keys(variables: &Variables) -> Option<Vec<Key>> {
    let all = [variables.encryption_key()?].into_iter();
    let all = all.chain(variables.previous_encryption_keys());
    Some(all.map(|bytes| Key::new(&bytes)).collect())
}

fn fingerprints<'a>(keys: impl IntoIterator<Item = &'a Key>) -> BTreeSet<String> {
    keys.into_iter()
        .map(|key| key.fingerprint().to_owned())
        .collect()
}
