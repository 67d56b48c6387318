//! Reads the answers of an AWS service, tells transient failures from permanent ones, and repeats
//! requests.

use std::fmt;
use std::io::{self, ErrorKind, Read as _, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use roxmltree::{Document, Node};
use ureq::Body;
use ureq::http::Response;

use crate::tools::store::StoreError;
use crate::tools::words;

/// A slow transfer that breaks is tried this often, even if that takes longer than the timeout.
const ATTEMPTS_MIN: u32 = 3;
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(3);
const BRIEF: Duration = Duration::from_secs(2);
/// After this time a request that keeps failing is reported, once.
const WARN_AFTER: Duration = Duration::from_secs(5);
/// How long an [`AttemptError::MaybeTransient`] request is repeated before the server has answered
/// once.
const DOUBT_MAX: Duration = Duration::from_secs(5);
/// Bounds what a wrong server can make this process hold. A manifest for 50 TB stays below.
const ANSWER_BYTES_MAX: u64 = 1 << 30;
/// The most characters of a server's own message that an error repeats.
pub(super) const MESSAGE_LETTERS_MAX: usize = 300;
/// The header in which a store gets the checksum of an upload, and returns it if it has checked it.
pub(super) const CHECKSUM: &str = "x-amz-checksum-sha256";

/// Why an attempt failed.
pub(super) enum AttemptError {
    /// Another attempt may succeed.
    Transient(String),
    /// No connection came about. Until the server has answered once, the address is likely wrong.
    Unreachable(String),
    /// A refusal that may be transient, but that a wrong setting causes too. It ends a request
    /// after a few seconds, unless the server has answered before, which shows that the settings
    /// are right.
    MaybeTransient(String),
    Permanent(String),
    /// The store has no space for the object.
    Full(String),
    /// What the attempt depends on has failed.
    Other(StoreError),
}

impl fmt::Display for AttemptError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Transient(why)
            | Self::Unreachable(why)
            | Self::MaybeTransient(why)
            | Self::Permanent(why)
            | Self::Full(why) => formatter.write_str(why),
            Self::Other(error) => write!(formatter, "{error}"),
        }
    }
}

impl From<StoreError> for AttemptError {
    fn from(error: StoreError) -> Self {
        Self::Other(error)
    }
}

/// What must hold at the start of each attempt.
pub(super) trait Permit: Sync {
    fn check(&self) -> Result<(), StoreError>;
}

/// How long a request is repeated.
#[derive(Clone, Copy)]
pub(super) enum RetryPolicy<'a> {
    /// Only briefly, because nothing depends on the outcome.
    Brief,
    Full,
    While(&'a dyn Permit),
}

/// A whole answer.
pub(super) struct Answer {
    pub(super) status: u16,
    pub(super) tag: Option<String>,
    pub(super) checksum: Option<String>,
    region: Option<String>,
    pub(super) body: Vec<u8>,
}

impl Answer {
    /// A store that fails after it has sent the status puts the error into the body.
    pub(super) fn is_success(&self) -> bool {
        let is_error = self.body.trim_ascii_start().starts_with(b"<")
            && self
                .document()
                .is_ok_and(|document| document.root_element().tag_name().name() == "Error");
        (200..300).contains(&self.status) && !is_error
    }

    /// The body as XML. One that does not parse may have been cut.
    pub(super) fn document(&self) -> Result<Document<'_>, AttemptError> {
        let text = std::str::from_utf8(&self.body).unwrap_or_default();
        Document::parse(text.trim_start())
            .map_err(|error| AttemptError::Transient(format!("the answer is not XML: {error}")))
    }

    /// An element of an error, or nothing.
    pub(super) fn detail(&self, name: &str) -> String {
        let Ok(document) = self.document() else {
            return String::new();
        };
        let text = field(document.root(), name).unwrap_or_default();
        text.chars().take(MESSAGE_LETTERS_MAX).collect()
    }

    /// What an answer that is no success means.
    pub(super) fn trouble(&self) -> AttemptError {
        let code = self.detail("Code");
        let mut text = format!("the server answers {}", self.status);
        for detail in [&code, &self.detail("Message")] {
            if !detail.is_empty() {
                text = format!("{text}, {detail}");
            }
        }
        if let (301 | 307 | 400, Some(region)) = (self.status, &self.region) {
            text = format!("{text} (for this bucket, AWS_REGION is {region})");
        }
        let passing = [
            "RequestTimeout",
            "IncompleteBody",
            "OperationAborted",
            "InternalFailure",
            "PriorRequestNotComplete",
            "RequestLimitExceeded",
            "TooManyRequestsException",
            "InternalError",
            "ServiceUnavailable",
            "SlowDown",
            "BadDigest",
            "XAmzContentChecksumMismatch",
            "IDPCommunicationError",
        ];
        match self.status {
            408 | 429 | 500 | 502..=504 => AttemptError::Transient(text),
            // Each service has its own spelling: Throttling, RequestThrottled, and others.
            _ if passing.contains(&code.as_str()) || code.contains("Throttl") => {
                AttemptError::Transient(text)
            }
            507 => AttemptError::Full(text),
            _ if code.ends_with("QuotaExceeded") => AttemptError::Full(text),
            _ => AttemptError::Permanent(text),
        }
    }
}

/// The text of the first element of this name below `node`. Stores differ in their namespaces.
pub(super) fn field<'a>(node: Node<'a, '_>, name: &str) -> Option<&'a str> {
    let mut elements = node.descendants();
    elements
        .find(|element| element.tag_name().name() == name)?
        .text()
}

/// The attempts at the requests to one server.
pub(super) struct Retries {
    /// Its URL, without anything that is signed.
    server: String,
    timeout: Duration,
    has_answered: AtomicBool,
    has_warned: AtomicBool,
}

impl Retries {
    pub(super) fn new(server: &str, timeout: Duration) -> Self {
        Self {
            server: server.to_owned(),
            timeout,
            has_answered: AtomicBool::new(false),
            has_warned: AtomicBool::new(false),
        }
    }

    /// How long an attempt may wait for a byte, so that others fit into the timeout.
    pub(super) fn silence(&self) -> Duration {
        self.timeout / ATTEMPTS_MIN
    }

    /// Repeats `attempt` with growing pauses. Errors begin with `subject`.
    pub(super) fn run<T>(
        &self,
        subject: &str,
        retry_policy: RetryPolicy<'_>,
        mut attempt: impl FnMut() -> Result<T, AttemptError>,
    ) -> Result<T, StoreError> {
        let failure = |why| StoreError::Request(subject.to_owned(), why);
        let began = Instant::now();
        let mut pause = PAUSE_MIN;
        let mut attempts = 0;
        loop {
            if let RetryPolicy::While(permit) = retry_policy {
                permit.check()?;
            }
            attempts += 1;
            let has_tried = attempts >= ATTEMPTS_MIN;
            let is_known = self.has_answered.load(Ordering::Relaxed);
            let outcome = attempt();
            let waited = began.elapsed();
            let is_doubt_over = has_tried && waited >= DOUBT_MAX.min(self.timeout);
            let why = match outcome {
                Ok(outcome) => return Ok(outcome),
                Err(AttemptError::Other(error)) => return Err(error),
                Err(AttemptError::Permanent(why)) => return Err(failure(why)),
                Err(AttemptError::Full(why)) => {
                    return Err(StoreError::Full(subject.to_owned(), why));
                }
                Err(AttemptError::Unreachable(why)) if has_tried && !is_known => {
                    return Err(failure(why));
                }
                Err(AttemptError::MaybeTransient(why)) if is_doubt_over && !is_known => {
                    return Err(failure(why));
                }
                Err(
                    AttemptError::Transient(why)
                    | AttemptError::Unreachable(why)
                    | AttemptError::MaybeTransient(why),
                ) => why,
            };
            let is_over = match retry_policy {
                RetryPolicy::Brief => waited >= BRIEF,
                RetryPolicy::Full | RetryPolicy::While(_) => has_tried && waited >= self.timeout,
            };
            if is_over {
                let why = format!("{attempts} attempts have failed: {why}");
                return Err(StoreError::Unavailable(subject.to_owned(), why));
            }
            if waited >= WARN_AFTER && !self.has_warned.swap(true, Ordering::Relaxed) {
                words::complain(format_args!("{subject}: {why}; trying again"));
            }
            thread::sleep(with_jitter(pause));
            pause = PAUSE_MAX.min(2 * pause);
        }
    }

    /// Reads the answer to a request to its end.
    pub(super) fn receive(
        &self,
        sent: Result<Response<Body>, ureq::Error>,
    ) -> Result<Answer, AttemptError> {
        self.receive_into(sent, None)
    }

    /// Like `receive`, but a `sink` gets the body of status 200 in place of the answer.
    pub(super) fn receive_into(
        &self,
        sent: Result<Response<Body>, ureq::Error>,
        sink: Option<&mut dyn Write>,
    ) -> Result<Answer, AttemptError> {
        let response = sent.map_err(|error| self.trouble(error))?;
        self.has_answered.store(true, Ordering::Relaxed);
        let header = |name| Some(response.headers().get(name)?.to_str().ok()?.to_owned());
        let length = response.body().content_length().unwrap_or(0);
        let mut answer = Answer {
            status: response.status().as_u16(),
            tag: header("etag"),
            checksum: header(CHECKSUM),
            region: header("x-amz-bucket-region"),
            body: Vec::new(),
        };
        let body = response.into_body().into_with_config();
        let mut reader = body.limit(ANSWER_BYTES_MAX).reader();
        let read = match sink {
            Some(sink) if answer.status == 200 => io::copy(&mut reader, sink).map(drop),
            _ => {
                answer
                    .body
                    .reserve_exact(length.min(ANSWER_BYTES_MAX) as usize);
                reader.read_to_end(&mut answer.body).map(drop)
            }
        };
        read.map_err(|error| self.trouble(error.into()))?;
        Ok(answer)
    }

    fn trouble(&self, error: ureq::Error) -> AttemptError {
        use ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
        let text = format!("{}: {error}", self.server);
        match error {
            ureq::Error::BodyExceedsLimit(_) => AttemptError::Permanent(text),
            // The error's own text would show the signed URL.
            ureq::Error::BadUri(_) => {
                AttemptError::Permanent(format!("{} is not a URL", self.server))
            }
            ureq::Error::Timeout(_) => AttemptError::Transient(text),
            ureq::Error::Io(error)
                if [
                    BrokenPipe,
                    ConnectionAborted,
                    ConnectionReset,
                    UnexpectedEof,
                ]
                .contains(&error.kind()) =>
            {
                AttemptError::Transient(text)
            }
            _ => AttemptError::Unreachable(text),
        }
    }
}

/// Returns a random time between half of `pause` and all of it, so that requests that failed
/// together are not retried together.
pub(super) fn with_jitter(pause: Duration) -> Duration {
    let share = f64::from(getrandom::u32().unwrap_or(0)) / f64::from(u32::MAX);
    pause.mul_f64(0.5 + share / 2.0)
}
