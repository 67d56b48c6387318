//! The root user of a new node.

use std::fs;
use std::path::Path;

use argon2::{Argon2, Params, PasswordHasher as _};

use crate::support::{PASSWORD, USER};

/// Who hashes root's password for the first start of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RootHash {
    /// The fixture, at the least cost that Argon2 allows. A node verifies each login at that cost.
    Cheap,
    /// The node: for tests of a first boot, or of the time and memory that logins take.
    Real,
}

impl Default for RootHash {
    /// Benchmarks, which are release builds, measure what users get.
    fn default() -> Self {
        if cfg!(debug_assertions) {
            Self::Cheap
        } else {
            Self::Real
        }
    }
}

/// Stores the root user in the folder `data`. As on real nodes, each needs a `salt` of its own.
pub(super) fn store_cheap(data: &Path, salt: u16) {
    let cost = Params::new(Params::MIN_M_COST, 1, 1, None).expect("the least cost");
    let salt = u128::from(salt).to_le_bytes();
    let hash = Argon2::from(cost).hash_password_with_salt(PASSWORD.as_bytes(), &salt);
    let text = format!("{USER}\n{}\n", hash.expect("a hash"));
    fs::create_dir_all(data.join("metadata")).expect("the data folder");
    fs::write(data.join("metadata/root.user"), text).expect("the root user's file");
}
