//! The keys that sign requests: fixed ones, or temporary ones that are renewed before they expire.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use parking_lot::Mutex;
use rusty_s3::Credentials;

use super::issuer::{Issued, Issuer};
use super::retry::AttemptError;
use super::settings::{Login, Settings};
use crate::tools::words;

/// The lifetime of keys that arrive expired, so that a wrong clock does not renew them for each
/// request.
const LIFETIME_ASSUMED: Duration = Duration::from_secs(60);
/// Keys are given up this long before they expire, so that a request reaches the store in time.
const MARGIN_MAX: Duration = Duration::from_secs(10);
/// The bounds of the pause after a renewal that has failed.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(30);

pub(super) enum Identity {
    Fixed(Credentials),
    Temporary(Arc<Session>),
}

pub(super) struct Session {
    issuer: Issuer,
    grant: Mutex<Option<Grant>>,
    /// When and why the last request to the issuer failed. It is locked during each request, so
    /// only one is under way.
    failure: Mutex<Option<(Instant, AttemptError)>>,
}

struct Grant {
    keys: Credentials,
    /// `None` while a renewal is under way.
    renew_at: Option<Instant>,
    usable_until: Instant,
    has_warned: bool,
}

impl Identity {
    pub(super) fn new(settings: &Settings, timeout: Duration) -> Self {
        match settings.login.clone() {
            Login::Keys(keys) => Self::Fixed(keys),
            Login::Temporary(source) => Self::Temporary(Arc::new(Session {
                issuer: Issuer::new(source, &settings.authorities, timeout),
                grant: Mutex::default(),
                failure: Mutex::default(),
            })),
        }
    }

    /// Asks the issuer at most once. The caller repeats that with its own request.
    pub(super) fn keys(&self) -> Result<Credentials, AttemptError> {
        match self {
            Self::Fixed(keys) => Ok(keys.clone()),
            Self::Temporary(session) => session.usable_keys().map_or_else(|| session.obtain(), Ok),
        }
    }

    /// Records that the store rejects these keys as expired. Returns whether other keys can be
    /// obtained.
    pub(super) fn expire(&self, keys: &Credentials) -> bool {
        let Self::Temporary(session) = self else {
            return false;
        };
        session.grant.lock().take_if(|grant| grant.keys == *keys);
        true
    }
}

impl Session {
    /// Starts a renewal if one is due. That has a thread of its own, because a request that waited
    /// for a silent issuer could cost the run its lease.
    fn usable_keys(self: &Arc<Self>) -> Option<Credentials> {
        let now = Instant::now();
        let mut grant = self.grant.lock();
        let grant = grant.as_mut().filter(|grant| now < grant.usable_until)?;
        if grant.renew_at.take_if(|at| *at <= now).is_some() {
            let session = Arc::clone(self);
            // Without a thread, the keys are replaced when they expire.
            let _ = thread::Builder::new().spawn(move || session.renew());
        }
        Some(grant.keys.clone())
    }

    /// Gets keys when there are none to use. Threads that wait meanwhile share the outcome.
    fn obtain(self: &Arc<Self>) -> Result<Credentials, AttemptError> {
        let began = Instant::now();
        let mut failure = self.failure.lock();
        if let Some(keys) = self.usable_keys() {
            return Ok(keys);
        }
        if let Some((_, trouble)) = failure.as_ref().filter(|(at, _)| *at > began) {
            return Err(self.issuer.explain(trouble));
        }
        self.ask(&mut failure)
    }

    /// Replaces keys that are still usable. They stay in use if that fails.
    fn renew(&self) {
        let mut failure = self.failure.lock();
        let Err(trouble) = self.ask(&mut failure) else {
            return;
        };
        let now = Instant::now();
        let mut grant = self.grant.lock();
        let Some(kept) = grant.as_mut().filter(|grant| now < grant.usable_until) else {
            return;
        };
        let left = kept.usable_until - now;
        kept.renew_at = Some(now + (left / 8).clamp(PAUSE_MIN, PAUSE_MAX));
        let has_warned = std::mem::replace(&mut kept.has_warned, true);
        drop((grant, failure));
        if !has_warned {
            words::complain(format_args!(
                "{trouble}; trying again, and using the old keys for up to {} s",
                left.as_secs()
            ));
        }
    }

    fn ask(
        &self,
        failure: &mut Option<(Instant, AttemptError)>,
    ) -> Result<Credentials, AttemptError> {
        match self.issuer.ask() {
            Ok(issued) => Ok(self.grant.lock().insert(Grant::of(issued)).keys.clone()),
            Err(trouble) => {
                let (_, trouble) = failure.insert((Instant::now(), trouble));
                Err(self.issuer.explain(trouble))
            }
        }
    }
}

impl Grant {
    fn of(issued: Issued) -> Self {
        let left = Duration::try_from(issued.expiry.duration_since(Timestamp::now()));
        let lifetime = left.unwrap_or(LIFETIME_ASSUMED);
        let now = Instant::now();
        Self {
            keys: issued.keys,
            renew_at: Some(now + lifetime / 2),
            usable_until: now + lifetime - MARGIN_MAX.min(lifetime / 10),
            has_warned: false,
        }
    }
}
