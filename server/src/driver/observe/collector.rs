//! The HTTP client of one OTLP exporter, and what the log says about its collector.
//!
//! It runs on the exporter's thread, where the SDK drops log records: a failed export never makes
//! more to export.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::future::{BoxFuture, lazy};
use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response};
use parking_lot::Mutex;
use tracing::{info, warn};
use ureq::Agent;

use crate::driver::net::fetch;

const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// Largest response, in bytes.
const RESPONSE_MAX: u64 = 64 << 10;
/// Least time between two warnings.
const WARNING_PERIOD: Duration = Duration::from_secs(600);

#[derive(Debug)]
pub(super) struct Collector {
    signal: &'static str,
    pub(super) url: String,
    agent: OnceLock<Agent>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Start of the request in flight.
    sending: Option<Instant>,
    has_failed: bool,
    warned: Option<Instant>,
    /// The last log line was a warning.
    is_reported: bool,
}

impl Collector {
    pub(super) fn new(signal: &'static str, url: String) -> Self {
        Self {
            signal,
            url,
            agent: OnceLock::new(),
            state: Mutex::default(),
        }
    }

    /// False if the last export failed, or the one in flight has taken longer than `limit`.
    pub(super) fn answers_within(&self, limit: Duration) -> bool {
        let state = self.state.lock();
        !state.has_failed && state.sending.is_none_or(|since| since.elapsed() < limit)
    }

    fn post(&self, request: Request<Bytes>) -> Result<Response<Bytes>, ureq::Error> {
        let agent = self
            .agent
            .get_or_init(|| fetch::agent(&self.url, EXPORT_TIMEOUT, 0));
        let (head, body) = request.into_parts();
        let (head, body) = agent
            .run(Request::from_parts(head, &body[..]))?
            .into_parts();
        let body = body.into_with_config().limit(RESPONSE_MAX).read_to_vec()?;
        Ok(Response::from_parts(head, body.into()))
    }

    fn record_outcome(&self, failure: Option<String>) {
        let (signal, mut state) = (self.signal, self.state.lock());
        (state.sending, state.has_failed) = (None, failure.is_some());
        match failure {
            Some(reason) if state.warned.is_none_or(|at| at.elapsed() >= WARNING_PERIOD) => {
                (state.warned, state.is_reported) = (Some(Instant::now()), true);
                warn!(
                    reason,
                    "failed to export {signal} to telemetry.{signal}.endpoint; they are dropped \
                     until the collector accepts them"
                );
            }
            None if std::mem::take(&mut state.is_reported) => {
                info!("the collector accepts {signal} again");
            }
            _ => {}
        }
    }
}

impl HttpClient for Collector {
    // The signature that `async_trait` gives the method. It blocks the exporter's own thread.
    fn send_bytes<'a, 'future>(
        &'a self,
        request: Request<Bytes>,
    ) -> BoxFuture<'future, Result<Response<Bytes>, HttpError>>
    where
        'a: 'future,
    {
        lazy(move |_| {
            self.state.lock().sending = Some(Instant::now());
            let result = self.post(request);
            self.record_outcome(match &result {
                Ok(response) if response.status().is_success() => None,
                Ok(response) => Some(format!("HTTP status {}", response.status())),
                Err(error) => Some(error.to_string()),
            });
            Ok(result?)
        })
        .boxed()
    }
}
