//! One issuer's keys, and when they are fetched: at first use, for an unknown key id, and by age.
//!
//! Anonymous requests cause fetches, so one runs at a time, they are spaced, and each is bounded
//! in time, size and redirects.

use std::sync::Arc;
use std::time::{Duration, Instant};

use biplane_wire::ErrorCode;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tracing::{info, warn};

use super::keys::KeySet;
use crate::config::{TrustedIssuer, WebSettings};
use crate::driver::net::fetch;
use crate::driver::os::runtime;

/// Least time between the starts of two fetches, unless the refresh interval is shorter.
const FETCH_SPACING: Duration = Duration::from_secs(10);
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
const REDIRECTS_MAX: u32 = 3;
/// Largest key set, in bytes.
const BODY_MAX: u64 = 1 << 20;

pub(super) struct Cache {
    issuer: String,
    url: String,
    refresh_interval: Duration,
    max_age: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// With the time they arrived.
    keys: Option<(Arc<KeySet>, Instant)>,
    /// Start of the last fetch.
    attempted: Option<Instant>,
    running: Option<Shared<BoxFuture<'static, ()>>>,
    has_failed: bool,
}

impl State {
    fn with_key(&self, id: &str, age_max: Duration) -> Option<Arc<KeySet>> {
        let (keys, fetched) = self.keys.as_ref()?;
        (fetched.elapsed() < age_max && keys.contains(id)).then(|| Arc::clone(keys))
    }
}

impl Cache {
    pub(super) fn new(entry: &TrustedIssuer, settings: &WebSettings) -> Self {
        Self {
            issuer: entry.issuer.clone(),
            url: entry.jwks_url.clone(),
            refresh_interval: settings.jwks_refresh_interval,
            max_age: settings.jwks_max_age,
            state: Mutex::default(),
        }
    }

    /// The issuer's keys, if one has this id.
    pub(super) async fn with_key(self: &Arc<Self>, id: &str) -> Option<Arc<KeySet>> {
        let running = {
            let mut state = self.state.lock();
            if let Some(keys) = state.with_key(id, self.refresh_interval) {
                return Some(keys);
            }
            self.start_fetch_if_due(&mut state);
            // While the issuer is down, known keys do not wait for each retry.
            let known = state.with_key(id, self.max_age);
            if known.is_some() && state.has_failed {
                return known;
            }
            state.running.clone()
        };
        if let Some(fetch) = running {
            fetch.await;
        }
        self.state.lock().with_key(id, self.max_age)
    }

    fn start_fetch_if_due(self: &Arc<Self>, state: &mut State) {
        let spacing = FETCH_SPACING.min(self.refresh_interval);
        if state.running.is_some() || state.attempted.is_some_and(|at| at.elapsed() < spacing) {
            return;
        }
        state.attempted = Some(Instant::now());
        let cache = Arc::clone(self);
        let fetch = runtime::spawn_blocking(move || cache.refresh());
        state.running = Some(fetch.boxed().shared());
    }

    /// Blocks.
    fn refresh(&self) {
        let (fetched, issuer) = (self.download(), &self.issuer);
        let mut state = self.state.lock();
        state.running = None;
        let had_failed = std::mem::replace(&mut state.has_failed, fetched.is_err());
        match fetched {
            Ok(keys) => {
                let count = state.keys.as_ref().map(|(known, _)| known.len());
                if had_failed || count != Some(keys.len()) {
                    info!(
                        issuer,
                        usable = keys.len(),
                        "fetched a trusted issuer's keys"
                    );
                }
                state.keys = Some((Arc::new(keys), Instant::now()));
            }
            Err(reason) => warn!(
                issuer,
                error = ErrorCode::CannotFetchJwks.name(),
                reason,
                "failed to fetch a trusted issuer's keys; cached keys expire after \
                 http.jwt.jwks_max_age"
            ),
        }
    }

    fn download(&self) -> Result<KeySet, String> {
        let agent = fetch::agent(&self.url, FETCH_TIMEOUT, REDIRECTS_MAX);
        let mut response = agent
            .get(&self.url)
            .call()
            .map_err(|error| error.to_string())?;
        if !response.status().is_success() {
            return Err(format!("HTTP status {}", response.status()));
        }
        let body = response.body_mut().with_config().limit(BODY_MAX);
        let body = body.read_to_vec().map_err(|error| error.to_string())?;
        KeySet::parse(&body).ok_or_else(|| "the response is not a JSON Web Key Set".to_owned())
    }
}
