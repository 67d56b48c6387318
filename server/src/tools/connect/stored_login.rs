//! Keeps the token of a profile from another server that has taken the profile's port, as happens
//! with a port-forward. Without TLS, each address must first show the identity that the cluster had
//! at the login.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::home::Profile;
use super::http::refusal;
use super::{Error, Outcome, parsed};
use crate::core::cluster_identity::is_same;

/// How long a check counts. A command may run for weeks.
const CHECK_VALIDITY: Duration = Duration::from_secs(1);

/// The profile whose token a command uses.
#[derive(Clone)]
pub(super) struct StoredLogin {
    name: String,
    token: String,
    identity: Arc<OnceLock<String>>,
    checked: Arc<Mutex<HashMap<SocketAddr, Instant>>>,
}

impl StoredLogin {
    pub(super) fn of(profile: &Profile) -> Self {
        Self {
            name: profile.name.clone(),
            token: profile.token.clone(),
            identity: Arc::new(
                profile
                    .identity
                    .clone()
                    .map_or_else(OnceLock::new, OnceLock::from),
            ),
            checked: Arc::default(),
        }
    }

    pub(super) fn must_check(&self, address: SocketAddr) -> bool {
        let is_recent = |at: &Instant| at.elapsed() < CHECK_VALIDITY;
        self.identity.get().is_some() && !self.checked.lock().get(&address).is_some_and(is_recent)
    }

    /// Judges the answer of `address` to `GET /health/node`.
    pub(super) fn check(&self, address: SocketAddr, status: u16, body: &[u8]) -> Outcome<()> {
        if matches!(status, 429 | 502..=504) {
            return Err(refusal(address, status, body));
        }
        let told = parsed(body);
        let (status, reason) = match self.identity.get().zip(told["identity"].as_str()) {
            Some((meant, found)) if is_same(meant, found) => {
                self.checked.lock().insert(address, Instant::now());
                return Ok(());
            }
            None if told["mark"].is_string() => (503, "it does not know its cluster yet"),
            _ => (421, "it is not the cluster of the profile"),
        };
        Err(Error::Refused {
            address,
            status,
            id: 0,
            reason: format!(
                "{reason}, so the token of {:?} was not sent. After a restore or a resize, log in \
                 again with `biplane login`",
                self.name
            ),
        })
    }

    /// Adds the identity of a cluster that has accepted the token to a profile that has none.
    pub(super) fn learn(&self, identity: &str) {
        if self.identity.set(identity.to_owned()).is_ok() {
            // A home that cannot be written is no reason to fail.
            let _ = Profile::add_identity(&self.name, &self.token, identity);
        }
    }
}
