//! The audit log, which records who did what. Every change gets a line. Refusals are counted, and
//! their lines are rate limited so that a client cannot flood the log. Exports to a backup are
//! summed up for the same reason. docs/reference/audit.md lists the fields.
//!
//! A line never contains what a client sent as a credential. A name that matches no user or token
//! may be a mistyped secret, so it is left out too.

mod exports;
pub mod logins;
pub mod requests;

use std::net::SocketAddr;

use biplane_metadata_plane::{MetadataPlane, TokenMark};
use biplane_vsr::constants::ticks_from_secs;
use biplane_wire::{ClientId, xxh3};
use tracing::{info, warn};

use self::exports::Exports;

const TARGET: &str = "biplane_audit";
/// Stands for a name that the node does not know.
const UNKNOWN: &str = "?";
/// The most rate-limited lines of one kind in a time window, and how many of them may be *alike*:
/// equal in result, user, token, IP address, action and object.
const LINES_MAX: usize = 15;
const ALIKE_MAX: usize = 3;
const WINDOW_TICKS: u64 = ticks_from_secs(60);
/// The time from the first omitted line to the summary that counts the omitted lines.
const SUMMARY_TICKS: u64 = ticks_from_secs(10);
/// While a flood lasts, each window and each summary delay is twice the last one, up to this.
const PERIOD_TICKS_MAX: u64 = ticks_from_secs(480);
/// The most bytes of an object or a detail. The rest is cut off.
const FIELD_BYTES_MAX: usize = 4_096;

/// Why a login or a request was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    UnknownUser,
    WrongPassword,
    InactiveUser,
    InvalidToken,
    ExpiredToken,
    DeletedToken,
    /// The login is malformed, or of another protocol version.
    BadLogin,
    MissingRight,
}

/// The names of the reasons, in their order.
pub const REASONS: [&str; 8] = [
    "unknown_user",
    "wrong_password",
    "inactive_user",
    "invalid_token",
    "expired_token",
    "deleted_token",
    "bad_login",
    "missing_right",
];

/// The sender of a request.
#[derive(Debug, Clone, Default)]
pub struct Actor {
    user: String,
    token: String,
    address: Option<SocketAddr>,
    pub(super) client: Option<ClientId>,
}

impl Actor {
    pub fn new(
        metadata: &MetadataPlane,
        user: Option<u32>,
        token: Option<TokenMark>,
        address: Option<SocketAddr>,
    ) -> Self {
        let found = user.and_then(|id| metadata.state().users().by_id().get(&id));
        let name_of =
            |(owner, fingerprint)| metadata.token_name(owner, fingerprint).unwrap_or(UNKNOWN);
        Self {
            user: found.map_or(UNKNOWN, |user| &user.username).to_owned(),
            token: user.zip(token).map_or("", name_of).to_owned(),
            address,
            client: None,
        }
    }

    /// Names the token of a 0.12 session that has logged in elsewhere. `None` if it is not known.
    pub(super) fn set_token(&mut self, name: Option<&str>) {
        name.unwrap_or(UNKNOWN).clone_into(&mut self.token);
    }
}

/// What a request asked for.
#[derive(Debug, Clone, Default)]
pub struct AuditEvent {
    action: String,
    object: String,
    detail: String,
    /// The object names no known user or token, so it is logged only if the request succeeds.
    is_unverified: bool,
    /// The kind of object, and the name that the request gives it, if that name is a number.
    numeric_name: Option<(&'static str, String)>,
}

impl AuditEvent {
    /// `action` may be the name of a variant, such as `DeleteTopic`.
    pub fn new(action: &str, object: impl Into<String>) -> Self {
        let mut words = String::new();
        for letter in action.chars() {
            words.extend((letter.is_uppercase() && !words.is_empty()).then_some('_'));
            words.push(letter.to_ascii_lowercase());
        }
        Self {
            action: words,
            object: shortened(object.into()),
            ..Self::default()
        }
    }

    /// For a request that creates or renames an object of this kind.
    fn with_new_name(self, kind: &'static str, name: &str) -> Self {
        Self {
            numeric_name: name.parse::<u32>().is_ok().then(|| (kind, name.to_owned())),
            ..self
        }
    }

    /// The client protocol tells a name from an id, so an SDK does not notice such a name.
    fn warn_of_numeric_name(&self) {
        if let Some((kind, name)) = &self.numeric_name {
            warn!(
                object = self.object.as_str(),
                "the {kind} name {name:?} is a number: the HTTP API takes it for an id, and \
                 commands may need --by-name={kind}; put a letter into the name"
            );
        }
    }

    pub fn with_detail(self, detail: String) -> Self {
        Self {
            detail: shortened(detail),
            ..self
        }
    }
}

fn shortened(mut text: String) -> String {
    if let Some(end) = (FIELD_BYTES_MAX..text.len()).find(|end| text.is_char_boundary(*end)) {
        text.replace_range(end.., "...");
    }
    text
}

/// The result of an audited request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuditResult {
    Done,
    /// The node has given this many bytes of its metadata or its messages to a backup.
    Exported(u64),
    /// The node admitted the change, and stopped being the primary before it committed.
    Unknown,
    /// The request failed with the error of this name.
    Failed(&'static str),
    LoginRefused(Reason),
    /// The user lacks the permission of this name.
    Forbidden(&'static str),
    /// A 0.12 session has logged in with a token at a backup. The backup logs that, because the
    /// primary, which logs the session's changes, does not know which token it was.
    LoggedIn,
}

/// A period whose length doubles while lines keep being omitted.
#[derive(Debug, Default)]
struct Period {
    ticks: u64,
    ends_at: u64,
    has_omitted: bool,
}

impl Period {
    fn begin(&mut self, ticks_min: u64, now: u64) {
        let is_flood = std::mem::take(&mut self.has_omitted) && now < self.ends_at + ticks_min;
        self.ticks = if is_flood {
            (2 * self.ticks).min(PERIOD_TICKS_MAX)
        } else {
            ticks_min
        };
        self.ends_at = now + self.ticks;
    }
}

/// The rate limiter of one kind of line. It keeps a hash of each line in the current window.
#[derive(Debug, Default)]
struct Window {
    period: Period,
    lines: Vec<u64>,
}

impl Window {
    /// Counts a line with the hash `digest` against the limits, and returns whether it may be
    /// logged.
    fn admits(&mut self, digest: u64, now: u64) -> bool {
        if now >= self.period.ends_at {
            self.period.begin(WINDOW_TICKS, now);
            self.lines.clear();
        }
        let alike = self.lines.iter().filter(|line| **line == digest).count();
        let has_capacity = self.lines.len() < LINES_MAX && alike < ALIKE_MAX;
        self.lines.extend(has_capacity.then_some(digest));
        self.period.has_omitted |= !has_capacity;
        has_capacity
    }
}

/// The refusal counters and rate limiters. Each kind of line has its own limit, so that a flood of
/// one kind hides no other.
#[derive(Debug, Default)]
pub struct Audit {
    refusals: [u64; REASONS.len()],
    failed: Window,
    refused: Window,
    forbidden: Window,
    logins: Window,
    exports: Exports,
    omitted: u64,
    summary: Period,
    /// The op of the last change that was logged. A retry gets the same reply, and no second line.
    last_op: u64,
}

impl Audit {
    /// Returns the number of refusals for each reason, in the order of [`REASONS`].
    pub(super) fn refusals(&self) -> [u64; REASONS.len()] {
        self.refusals
    }

    /// Whether this op is answered for the first time.
    pub(super) fn is_new_op(&mut self, op: u64) -> bool {
        let is_new = op > self.last_op;
        self.last_op = self.last_op.max(op);
        is_new
    }

    /// Counts an event, and logs it unless a limit is reached. Returns whether it was logged.
    pub(super) fn record(
        &mut self,
        actor: &Actor,
        event: &AuditEvent,
        result: AuditResult,
        now: u64,
    ) -> bool {
        let window = match result {
            AuditResult::Done | AuditResult::Unknown => {
                write(actor, event, result);
                if result == AuditResult::Done {
                    event.warn_of_numeric_name();
                }
                return true;
            }
            AuditResult::Exported(bytes) => {
                self.exports.record(actor, event, bytes, now, write_done);
                return true;
            }
            AuditResult::Failed(_) => &mut self.failed,
            AuditResult::LoggedIn => &mut self.logins,
            AuditResult::LoginRefused(reason) => {
                self.refusals[reason as usize] += 1;
                &mut self.refused
            }
            AuditResult::Forbidden(_) => {
                self.refusals[Reason::MissingRight as usize] += 1;
                &mut self.forbidden
            }
        };
        let host = actor.address.map(|address| address.ip());
        let similarity_key = (
            result,
            &actor.user,
            &actor.token,
            host,
            &event.action,
            &event.object,
        );
        let is_admitted = window.admits(xxh3(format!("{similarity_key:?}").as_bytes()), now);
        if is_admitted {
            write(actor, event, result);
        } else {
            if self.omitted == 0 {
                self.summary.begin(SUMMARY_TICKS, now);
            }
            self.omitted += 1;
            self.summary.has_omitted = true;
        }
        is_admitted
    }

    pub(super) fn on_tick(&mut self, now: u64) {
        self.exports.on_tick(now, write_done);
        if now >= self.summary.ends_at {
            self.report_omitted();
        }
    }

    /// Logs all that has only been counted so far.
    pub(super) fn flush(&mut self) {
        self.exports.flush(write_done);
        self.report_omitted();
    }

    fn report_omitted(&mut self) {
        if self.omitted > 0 {
            let omitted = std::mem::take(&mut self.omitted);
            warn!(target: TARGET, omitted, "lines were left out");
        }
    }

    pub(super) fn check_invariants(&self, now: u64) {
        assert!(
            self.omitted == 0 || now < self.summary.ends_at,
            "lines that were left out are reported"
        );
    }
}

fn write_done(actor: &Actor, event: &AuditEvent) {
    write(actor, event, AuditResult::Done);
}

fn write(actor: &Actor, event: &AuditEvent, result: AuditResult) {
    let (outcome, reason, right) = match result {
        AuditResult::Done | AuditResult::Exported(_) | AuditResult::LoggedIn => ("done", "", ""),
        AuditResult::Unknown => ("unknown", "", ""),
        AuditResult::Failed(error) => ("failed", error, ""),
        AuditResult::LoginRefused(reason) => ("refused", REASONS[reason as usize], ""),
        AuditResult::Forbidden(right) => ("refused", REASONS[Reason::MissingRight as usize], right),
    };
    let Actor { user, token, .. } = actor;
    let action = event.action.as_str();
    let is_hidden = event.is_unverified && result != AuditResult::Done;
    let object = if is_hidden { UNKNOWN } else { &event.object };
    let address = actor
        .address
        .map_or_else(String::new, |address| address.to_string());
    let client = actor
        .client
        .map_or_else(String::new, |client| format!("{:#034x}", client.0));
    if reason.is_empty() {
        let detail = event.detail.as_str();
        info!(target: TARGET, outcome, action, object, user, token, address, client, detail);
    } else {
        warn!(target: TARGET, outcome, action, object, user, token, address, client, reason, right);
    }
}
