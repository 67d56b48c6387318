//! Tells the operator which encryption keys the restored node will need. A restore itself needs no
//! key, so without a warning a standby would copy messages under a new key, and its node would
//! later fail to start.

use super::Node;
use crate::core::used_keys::UsedKeys;
use crate::driver::node::encryption::VisibleKeys;

/// Returns a warning if the node's configuration lacks a key of `used`, or if the key has changed
/// and this command cannot see the node's keys. It reads the configuration anew.
pub(super) fn warning(node: &Node, used: &UsedKeys) -> Option<String> {
    let mut needed = Vec::from_iter(used.required().map(String::as_str));
    if needed.is_empty() {
        return None;
    }
    match VisibleKeys::read(node.config_file.as_deref()) {
        Ok(Some(keys)) => {
            needed.retain(|key| !keys.covers(key));
            (!needed.is_empty()).then(|| {
                format!(
                    "warning: a node will refuse to start on this folder, because its \
                     configuration lacks the encryption keys with these fingerprints: {}. Give \
                     this host the encryption settings of the cluster",
                    needed.join(", ")
                )
            })
        }
        Ok(None) => (!used.is_unchanged()).then(|| {
            format!(
                "warning: not checked: the cluster has changed its encryption key, and this \
                 command sees no encryption.key. A node starts on this folder only with the keys \
                 that have these fingerprints: {}",
                needed.join(", ")
            )
        }),
        Err(error) => Some(format!(
            "warning: the encryption keys are unusable: {error}"
        )),
    }
}
