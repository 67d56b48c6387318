//! Records which logins of the HTTP API have logged out. Their tokens are signed and stored
//! nowhere, so only such a record can end one before its expiry.
//!
//! A logout travels as the `Register` of a client whose id describes it. Older releases and Apache
//! Iggy see an ordinary session. Any client can choose such an id, but it ends only logins of its
//! own user.

use std::collections::BTreeMap;

use biplane_wire::ClientId;

/// The top 32 bits of the client id of a logout.
const MARKER: u128 = 0x6c6f_676f;
/// The most logouts that are recorded for one user.
const PER_USER_MAX: usize = 4096;

/// The end of one login of the HTTP API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HttpLogout {
    /// The login's id, which all its tokens have.
    pub login: u64,
    /// When the last of those tokens expires, in seconds since the Unix epoch.
    pub until: u32,
}

impl HttpLogout {
    /// Returns the client whose registration records this logout.
    pub fn client(self) -> ClientId {
        ClientId(MARKER << 96 | u128::from(self.until) << 64 | u128::from(self.login))
    }

    pub(crate) fn of_client(ClientId(id): ClientId) -> Option<Self> {
        (id >> 96 == MARKER).then_some(Self {
            login: id as u64,
            until: (id >> 64) as u32,
        })
    }
}

/// The logouts of one user.
#[derive(Clone, Debug, Default)]
pub(crate) struct Logouts {
    /// [`HttpLogout::until`] by login.
    pub(super) until: BTreeMap<u64, u32>,
    /// The latest `until` of the logouts that were dropped for lack of space.
    pub(super) dropped_until: u32,
}

impl Logouts {
    pub(super) fn insert(&mut self, logout: HttpLogout) {
        let until = self.until.entry(logout.login).or_default();
        *until = logout.until.max(*until);
        if self.until.len() > PER_USER_MAX
            && let Some((&login, &until)) = self.until.iter().min_by_key(|(_, until)| **until)
        {
            self.until.remove(&login);
            self.dropped_until = self.dropped_until.max(until);
        }
    }

    /// Drops the logouts whose tokens have expired, and returns whether anything is left.
    pub(super) fn expire(&mut self, now_seconds: u64) -> bool {
        self.until
            .retain(|_, until| u64::from(*until) >= now_seconds);
        !self.until.is_empty() || u64::from(self.dropped_until) >= now_seconds
    }

    pub(crate) fn contains(&self, login: u64) -> bool {
        self.until.contains_key(&login)
    }

    /// Whether a token that expires at this second may be of a logout that was dropped.
    pub(crate) fn may_have_dropped(&self, expires: u64) -> bool {
        expires <= u64::from(self.dropped_until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_list_forgets_the_earliest_logout_and_says_so() {
        let mut logouts = Logouts::default();
        for number in 0..=PER_USER_MAX as u32 {
            let logout = HttpLogout {
                login: number.into(),
                until: 100 + number,
            };
            logouts.insert(HttpLogout::of_client(logout.client()).unwrap());
        }
        assert!(!logouts.contains(0) && logouts.contains(1));
        assert!(logouts.may_have_dropped(100) && !logouts.may_have_dropped(101));
        assert!(logouts.expire(102) && !logouts.contains(1) && logouts.contains(2));
        assert!(!logouts.expire(10_000));
    }
}
