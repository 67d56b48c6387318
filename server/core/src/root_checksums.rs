//! The checksums by which damage to the root user's file is detected.
//!
//! They have a file of their own, because releases up to 0.7.0 refuse a third line in that one. It
//! may be replaced without them: by an operator, by such a release, or just before a crash. Another
//! hash has another salt and another digest, while damage leaves one of the two. So each has its
//! own checksum.

use biplane_journal::{DiskPath, DiskView};
use biplane_metadata_plane::RootUser;
use biplane_wire::xxh3;
use serde::{Deserialize, Serialize};

use super::checked_json;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootChecksums {
    /// Of the name, and of the password hash up to the end of its salt.
    head: u64,
    /// Of the rest of the hash.
    digest: u64,
}

impl RootChecksums {
    pub const FILE: &str = "metadata/root.checksums";

    pub fn of(root: &RootUser) -> Self {
        let hash = root.password_hash.as_str();
        let (salted, digest) = hash.rsplit_once('$').unwrap_or(("", hash));
        Self {
            head: xxh3(format!("{}\n{salted}", root.username).as_bytes()),
            digest: xxh3(digest.as_bytes()),
        }
    }

    pub(crate) fn path() -> DiskPath {
        DiskPath::new(Self::FILE).expect("letters and dots")
    }

    /// `None` if their file is missing or damaged.
    pub fn read(disk: &dyn DiskView) -> Option<Self> {
        checked_json::read(disk, &Self::path())
    }

    pub fn encode(&self) -> Vec<u8> {
        checked_json::encode(self).into_bytes()
    }

    /// Whether `root` is neither the user that these were made from, nor a replacement.
    pub fn show_damage_to(&self, root: &RootUser) -> bool {
        let found = Self::of(root);
        (found.head == self.head) != (found.digest == self.digest)
    }
}
