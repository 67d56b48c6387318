//! Finds the disk operations that keep failing, so that none is retried in silence.
//!
//! Every disk completion of the node passes through here, whichever state machine has asked for it.
//! An operation that has failed several times over some seconds becomes a warning with its path and
//! the system's error. The warning ends when a retry succeeds, or when the retries stop. The
//! first failure is logged at once.
//!
//! A successful completion does not name its path. So while any failure is known, the outgoing
//! requests are compared with it, and the token of a retry is kept.

use std::collections::BTreeMap;
use std::io;

use biplane_journal::{DiskCompletion, DiskError, DiskErrorKind, DiskRequest, DiskVerb, QueueId};
use biplane_vsr::constants::{TICK_MICROS, ticks_from_secs};
use tracing::warn;

use crate::Output;
use crate::monitor::OperatorWarning;

/// The most operations that are tracked. More than that share a cause, which the others name.
const TRACKED_MAX: usize = 256;
/// The most operations that the warnings name.
const NAMED_MAX: usize = 5;
/// An operation is reported once it has failed this often, over at least `LASTING_TICKS`.
const FAILURES_MIN: u64 = 3;
const LASTING_TICKS: u64 = ticks_from_secs(2);
/// A success counts only after this long without another failure, because a retry may consist of
/// several writes to one file, of which only the last fails.
const QUIET_TICKS: u64 = ticks_from_secs(3);
/// A failure without any retry is forgotten after this long. The longest pause of a retry is 60 s.
const FORGET_TICKS: u64 = ticks_from_secs(150);

const ADVICE: &str = "remove the cause at that path (owner, mode, attributes, mount, quota, or the \
                      disk itself); the node tries again by itself. See \"A disk operation keeps \
                      failing\" in operations.md";
/// A failed checksum below the disk interface, as of a compressed segment, is `EBADMSG`.
const CHECKSUM_ERROR: DiskErrorKind = DiskErrorKind::Io(Some(74));
const CHECKSUM_ADVICE: &str = "stored bytes have failed their checksum; a node of a cluster \
                               repairs its messages from its peers. If this lasts, check the disk";

/// The failures of one operation.
#[derive(Debug)]
struct Failure {
    latest: DiskError,
    count: u64,
    first_tick: u64,
    last_tick: u64,
    /// The longest time between two of the failures.
    longest_pause: u64,
    /// The queue and the token of a retry that is in flight.
    retry: Option<(QueueId, u64)>,
    /// Whether the operation may be over: a retry has succeeded, or the file is merely absent,
    /// which many callers expect.
    may_be_over: bool,
}

impl Failure {
    fn new(error: &DiskError, now: u64) -> Self {
        Self {
            latest: error.clone(),
            count: 0,
            first_tick: now,
            last_tick: now,
            longest_pause: 0,
            retry: None,
            may_be_over: false,
        }
    }

    fn record(&mut self, error: &DiskError, now: u64) {
        self.latest = error.clone();
        self.count += 1;
        self.longest_pause = self.longest_pause.max(now - self.last_tick);
        self.last_tick = now;
        self.may_be_over = error.kind == DiskErrorKind::NotFound;
    }

    fn is_over(&self, now: u64) -> bool {
        let limit = if self.may_be_over {
            QUIET_TICKS
        } else {
            FORGET_TICKS
        };
        now - self.last_tick > limit
    }

    fn keeps_failing(&self, now: u64) -> bool {
        // The pauses between retries may double.
        let is_retried = now - self.last_tick <= 2 * self.longest_pause + QUIET_TICKS;
        is_retried
            && self.count >= FAILURES_MIN
            && self.last_tick - self.first_tick >= LASTING_TICKS
    }

    fn warning(&self) -> OperatorWarning {
        let DiskError { verb, path, kind } = &self.latest;
        let path = match path.as_str() {
            "" => "the data folder",
            path => path,
        };
        let seconds = (self.last_tick - self.first_tick) * TICK_MICROS / 1_000_000;
        let message = format!(
            "the disk operation {verb:?} on {path} has failed {} times in {seconds} s: {}",
            self.count,
            system_error(*kind)
        );
        let advice = match *kind {
            CHECKSUM_ERROR => CHECKSUM_ADVICE,
            _ => ADVICE,
        };
        OperatorWarning {
            // A lack of space makes the node unready, and that ends sooner than this warning.
            is_serious: *kind != DiskErrorKind::NoSpace,
            ..OperatorWarning::new("disk_operation_fails", message, advice)
        }
    }
}

fn system_error(kind: DiskErrorKind) -> String {
    match kind {
        DiskErrorKind::Io(Some(code)) => io::Error::from_raw_os_error(code).to_string(),
        DiskErrorKind::Io(None) => "input/output error".to_owned(),
        DiskErrorKind::Permission => "permission denied, or a read-only file system".to_owned(),
        DiskErrorKind::NoSpace => "no space left, or a quota is used up".to_owned(),
        DiskErrorKind::NotFound | DiskErrorKind::WrongKind => kind.to_string(),
    }
}

/// Identifies an operation across its retries. The numbers in the file's name are left out, because
/// a retry may use the next numbered file, as the tail log does. That does not hold for absent
/// files: polls can meet one removed segment after the other.
fn key_of(error: &DiskError) -> (DiskVerb, String) {
    let path = error.path.as_str();
    if error.kind == DiskErrorKind::NotFound {
        return (error.verb, path.to_owned());
    }
    let (directory, name) = path.split_at(path.len() - error.path.name().len());
    let is_number = |part: &&str| part.chars().all(|it| it.is_ascii_hexdigit());
    let words = name.split(['.', '-']).filter(|part| !is_number(part));
    let name: String = words.collect();
    (error.verb, format!("{directory}{name}"))
}

/// The disk operations of the node that have failed recently.
#[derive(Debug, Default)]
pub(crate) struct DiskFailures {
    failures: BTreeMap<(DiskVerb, String), Failure>,
}

impl DiskFailures {
    /// Looks for retries among the outputs of a step.
    #[inline]
    pub(crate) fn on_outputs(&mut self, outputs: &[Output]) {
        if self.failures.is_empty() {
            return;
        }
        for output in outputs {
            if let Output::Disk(request) = output {
                self.on_request(request);
            }
        }
    }

    fn on_request(&mut self, request: &DiskRequest) {
        let op = &request.op;
        for failure in self.failures.values_mut() {
            if failure.latest.verb == op.verb() && failure.latest.path == *op.path() {
                failure.retry = Some((request.queue, request.token));
            }
        }
    }

    #[inline]
    pub(crate) fn on_completion(&mut self, done: &DiskCompletion, is_disk_full: bool, now: u64) {
        if !self.failures.is_empty() {
            self.end_retry(done);
        }
        match &done.result {
            Ok(_) => {}
            // The node reports a full disk as such, and the paths would add nothing.
            Err(error) if is_disk_full && error.kind == DiskErrorKind::NoSpace => {}
            Err(error) => self.record(error, now),
        }
    }

    fn end_retry(&mut self, done: &DiskCompletion) {
        for failure in self.failures.values_mut() {
            if failure.retry == Some((done.queue, done.token)) {
                failure.retry = None;
                failure.may_be_over |= done.result.is_ok();
            }
        }
    }

    #[cold]
    fn record(&mut self, error: &DiskError, now: u64) {
        let key = key_of(error);
        if self.failures.len() == TRACKED_MAX && !self.failures.contains_key(&key) {
            self.failures
                .retain(|_, it| now - it.last_tick <= QUIET_TICKS || it.keeps_failing(now));
            if self.failures.len() == TRACKED_MAX {
                return;
            }
        }
        let failure = self.failures.entry(key);
        let failure = failure.or_insert_with(|| Failure::new(error, now));
        failure.record(error, now);
        // Some callers give up at once, or halt under the name of another file.
        let is_expected = matches!(error.kind, DiskErrorKind::NotFound | DiskErrorKind::NoSpace);
        if failure.count == 1 && !is_expected {
            let DiskError { verb, path, kind } = error;
            warn!(operation = ?verb, %path, error = system_error(*kind), "a disk operation failed");
        }
    }

    pub(crate) fn on_tick(&mut self, now: u64) {
        self.failures.retain(|_, failure| !failure.is_over(now));
    }

    /// Returns a warning for each operation that keeps failing, the oldest first.
    pub(crate) fn warnings(&self, now: u64) -> Vec<OperatorWarning> {
        let failures = self.failures.values();
        let mut lasting: Vec<_> = failures.filter(|it| it.keeps_failing(now)).collect();
        lasting.sort_by_key(|failure| failure.first_tick);
        let named = lasting.iter().take(NAMED_MAX);
        let mut warnings: Vec<_> = named.map(|failure| failure.warning()).collect();
        if let (Some(last), more @ 1..) =
            (warnings.last_mut(), lasting.len().saturating_sub(NAMED_MAX))
        {
            last.message += &format!("; at least {more} more operations keep failing");
        }
        warnings
    }

    pub(crate) fn check_invariants(&self, now: u64) {
        assert!(
            self.failures.len() <= TRACKED_MAX,
            "the failing operations are bounded"
        );
        assert!(
            !self.failures.values().any(|failure| {
                failure.last_tick > now || now - failure.last_tick > FORGET_TICKS
            }),
            "an old failure is forgotten"
        );
    }
}
