//! Distinguishes a retry from a different request with the same request number (chapter 06 section
//! 9).
//!
//! After a new login, a client with a fixed id may either retry an old request or restart its
//! numbers at 1. Only the content shows which. So replicas remember a *fingerprint* of recent
//! requests: the login that sent the request, and a digest of its content.
//!
//! A login is identified by its session epoch, the header's `session`.

use biplane_vsr::constants::ticks_from_secs;
use biplane_wire::v12::{self, Producer};
use biplane_wire::{FrameBuffer, Operation, PrepareHeader, RoutedRequestHeader};

use crate::format::fingerprint::{ContentDigest, Fingerprint};
use crate::format::status;
use crate::log::dedup::Dedup;
use crate::log::receipts::BatchLocation;
use crate::log::resident::Resident;
use crate::log::state::LogState;
use crate::node::context::Context;
use crate::node::requests::fingerprints::RequestKey;

/// The minimum time between two warnings about a reused request number.
const REUSE_WARNING_TICKS: u64 = ticks_from_secs(1);
/// The number of latest ops that are searched for the first copy of a retried send.
const SEARCHED_OPS_MAX: usize = 4096;

/// The decision on a request whose number the deduplication table reports as used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RetryDecision {
    Retry,
    /// A new request, from a login that has restarted its numbers.
    New,
    Refused(u32),
}

/// How a request compares with the requests that have committed under its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Comparison {
    Same,
    Different,
    /// It differs from one of them, and the replica never saw the content of another.
    PartlyUnseen,
    /// The replica never saw their content.
    Unseen,
    /// The replica remembers no such request.
    Forgotten,
}

/// Computes the fingerprint of an unencrypted request. If the cluster supports that, it also writes
/// the fingerprint into the header, so that the prepare carries it to the backups.
pub(super) fn add_fingerprint(request: &mut FrameBuffer, cx: &Context) -> Fingerprint {
    let mut header = *request.header::<RoutedRequestHeader>();
    let plain = ContentDigest::of_request(header.operation(), request.body());
    // With encryption only a keyed digest may be stored, or it would reveal the content.
    let storable = plain.storable(cx.cipher_for(header.operation()));
    let fingerprint = Fingerprint {
        login: header.session(),
        content: storable.unwrap_or(plain),
    };
    // An idempotent producer uses the same header field for its id and sequence number.
    let is_field_free = Producer::unpack(header.request_checksum()).is_none();
    if cx.fingerprints.are_in_prepares && storable.is_some() && is_field_free {
        header.set_request_checksum(fingerprint.pack());
        request.set_header(&header);
    }
    fingerprint
}

/// Remembers the content of a request that was still uncommitted when a view change ended its wait
/// for a reply. The request may still commit in a view in which this replica does not see its
/// content, and its login may then retry it.
pub(super) fn record_canceled(
    header: &RoutedRequestHeader,
    content: ContentDigest,
    cx: &mut Context,
) {
    cx.fingerprints.record(canceled_key(header), Some(content));
}

fn canceled_key(header: &RoutedRequestHeader) -> RequestKey {
    let scope = [header.group().0, header.session()];
    RequestKey::new(header.client().0, header.request().0, scope)
}

/// Decides whether a request with a used number is a retry, is new, or must be refused.
/// `was_never_admitted` says that no node has admitted an earlier attempt of it.
pub(super) fn classify(
    header: &RoutedRequestHeader,
    body: &[u8],
    was_never_admitted: bool,
    dedup: &Dedup,
    cx: &mut Context,
) -> RetryDecision {
    let client = header.client().0;
    let number = header.request().0;
    let login_window = dedup.login_window(client);
    let is_in_window = dedup.is_in_window((client, number));
    let is_latest_login = login_window.login == Some(header.session());
    // Whether this login itself has used the number; `None` if that is no longer known.
    let is_own_number = match is_latest_login {
        // A session of protocol 0.12 keeps its numbers over all its logins.
        _ if v12::is_key(header.client()) => is_in_window.then_some(true),
        true => login_window
            .has_used(number)
            .or(was_never_admitted.then_some(false)),
        false => Some(false),
    };
    // The login has already committed a number that an earlier login had reached, so it counts anew
    // and is not retrying that login's requests.
    if is_own_number == Some(false) && is_latest_login && login_window.has_restarted_numbers {
        return RetryDecision::New;
    }
    match (is_own_number, compare(header, body, dedup, cx)) {
        (None | Some(true), Comparison::Different | Comparison::PartlyUnseen) => {
            RetryDecision::Refused(refuse(header, cx))
        }
        (_, Comparison::Same) => RetryDecision::Retry,
        // The number is below the window, so it counts as used even if its first attempt was
        // refused. Success cannot be confirmed, so answer `TransientNotCommitted`.
        (None, _) => RetryDecision::Refused(status::NOT_COMMITTED),
        (Some(true), _) => RetryDecision::Retry,
        (_, Comparison::Different) => RetryDecision::New,
        // A new login does not begin with a retry of a request that is a whole window old.
        (_, Comparison::Forgotten) if !is_in_window => RetryDecision::New,
        _ => RetryDecision::Refused(refuse(header, cx)),
    }
}

/// Finds the first copy of a retried send, if the replica still has it in memory.
pub(super) fn find_first_copy(
    header: &RoutedRequestHeader,
    body: &[u8],
    state: &LogState,
    cx: &Context,
) -> Option<BatchLocation> {
    let operation = header.operation();
    if operation != Operation::SendMessages {
        return None;
    }
    let sent = ContentDigest::of_request(operation, body);
    let is_copy = |entry: &&Resident| {
        let prepare = entry.message.header::<PrepareHeader>();
        // Another login of the client may have used the number for other messages.
        let content = || match Fingerprint::unpack(prepare.request_checksum()) {
            Some(fingerprint) => Some(fingerprint.content),
            None => ContentDigest::recomputed(operation, entry.message.body()),
        };
        prepare.client() == header.client()
            && prepare.request() == header.request()
            && entry.count() > 0
            && content().is_some_and(|known| sent.is_stored_as(known, cx.cipher_for(operation)))
    };
    let copy = state
        .resident
        .iter()
        .rev()
        .take(SEARCHED_OPS_MAX)
        .find(is_copy)?;
    // A purge or a state transfer makes the offsets of earlier ops meaningless.
    (copy.op > state.no_effect_through).then_some(BatchLocation {
        op: copy.op,
        base_offset: copy.base_offset,
    })
}

/// Refuses a 0.12 session's request that has the number in the session's receipt, if the content is
/// known to differ from that of the first request.
pub(super) fn check_receipt(
    header: &RoutedRequestHeader,
    body: &[u8],
    dedup: &Dedup,
    cx: &mut Context,
) -> Result<(), u32> {
    match compare(header, body, dedup, cx) {
        Comparison::Different => Err(refuse(header, cx)),
        _ => Ok(()),
    }
}

fn compare(header: &RoutedRequestHeader, body: &[u8], dedup: &Dedup, cx: &Context) -> Comparison {
    let operation = header.operation();
    let client = header.client().0;
    let number = header.request().0;
    let plain = ContentDigest::of_request(operation, body);
    let is_sent = |known| plain.is_stored_as(known, cx.cipher_for(operation));
    // `recomputed` differs if the client has filled in fields of the batch that the server
    // overwrites.
    let is_same =
        |known| is_sent(known) || Some(known) == ContentDigest::recomputed(operation, body);
    let login_window = dedup.login_window(client);
    let key = dedup.fingerprint_key(client, header.user_id(), number);
    let remembered = key
        .into_iter()
        .flat_map(|key| cx.fingerprints.contents(key));
    let latest = login_window.content_of(number).map(Some);
    // A state transfer brings the used numbers, but not their content.
    let mut is_unseen = number <= login_window.content_unknown_through;
    let mut has_other = false;
    for content in latest.into_iter().chain(remembered) {
        match content {
            Some(known) if is_same(known) => return Comparison::Same,
            // The newest digest comes first. A store of a consumer offset overwrites earlier ones,
            // so matching an older digest would not make this a retry.
            Some(_) if operation != Operation::SendMessages => return Comparison::Different,
            Some(_) => has_other = true,
            None => is_unseen = true,
        }
    }
    let canceled = (!has_other).then(|| cx.fingerprints.contents(canceled_key(header)).next());
    match canceled.flatten().flatten() {
        Some(own) if !is_sent(own) => Comparison::Different,
        Some(_) if dedup.is_in_window((client, number)) => Comparison::Same,
        _ if is_unseen && has_other => Comparison::PartlyUnseen,
        _ if is_unseen => Comparison::Unseen,
        _ if has_other => Comparison::Different,
        _ => Comparison::Forgotten,
    }
}

/// Logs a warning, and returns the status for a number that is or may be used for other content.
fn refuse(header: &RoutedRequestHeader, cx: &mut Context) -> u32 {
    if cx.now >= cx.fingerprints.next_warning_at {
        cx.fingerprints.next_warning_at = cx.now + REUSE_WARNING_TICKS;
        tracing::warn!(
            group = %header.group(), user = header.user_id(), request = header.request().0,
            "refused a request whose number the client may have used for other content; \
             give each login a new client id, or upgrade the client's SDK"
        );
    }
    status::INVALID_COMMAND
}

#[cfg(test)]
mod tests {
    use biplane_wire::{Checksum, ReplyHeader};

    use super::*;
    use crate::clients::requests::{AdmissionInputs, Clients, Submitted};
    use crate::format::batch;
    use crate::format::testing::{PARTITION, producer_batch};
    use crate::log::partition::Partition;
    use crate::log::testing::{apply_next, partition, request};
    use crate::node::io::Output;
    use crate::node::requests::fingerprints::REMEMBERED_MAX;

    struct Primary {
        part: Partition,
        cx: Context,
        clients: Clients,
    }

    impl Primary {
        /// Returns a primary on which login 1 has sent 200 requests, whose fingerprints other
        /// writes have pushed out of the cache since.
        fn busy(logs_fingerprints: bool) -> Self {
            let (part, mut cx) = partition(1);
            cx.fingerprints.are_in_prepares = logs_fingerprints;
            let mut primary = Self {
                part,
                cx,
                clients: Clients::default(),
            };
            for number in 1..=200 {
                assert_eq!(primary.send(1, number, false), RetryDecision::New);
            }
            for _ in 0..REMEMBERED_MAX {
                primary
                    .cx
                    .fingerprints
                    .record(RequestKey::new(0, 0, [0; 2]), None);
            }
            primary
        }

        fn send(&mut self, login: u64, number: u64, has_other_content: bool) -> RetryDecision {
            let Self { part, cx, clients } = self;
            let mut body = producer_batch(if has_other_content { &[0, 1] } else { &[0] }, 1);
            body[..4].copy_from_slice(&PARTITION.partition.to_le_bytes());
            batch::stamp(&mut body, 0, 0);
            let mut frame = request(Operation::SendMessages, number, &body);
            let mut header = *frame.header::<RoutedRequestHeader>();
            header.set_session(login);
            frame.set_header(&header);
            // Nothing refuses or limits the request, and its age is unknown.
            let inputs = AdmissionInputs {
                refusal: None,
                space: None,
                decision: crate::clients::offset_stores::WriteDecision::Write,
                created_after: None,
                was_never_admitted: false,
            };
            let submitted = clients.submit((5, frame), inputs, part, cx);
            if matches!(submitted, Submitted::Proposed) {
                let (prepare, applied) = apply_next(part, cx);
                assert_ne!(
                    prepare.request_checksum().is_zero(),
                    cx.fingerprints.are_in_prepares
                );
                clients.on_applied(&prepare, &applied, part, cx);
                clients.pending_replies.on_flushed(u64::MAX, cx);
            }
            let Some(Output::Reply {
                status, message, ..
            }) = cx.out.pop()
            else {
                panic!("no reply");
            };
            assert_eq!(
                message.header::<ReplyHeader>().request_checksum(),
                Checksum::ZERO
            );
            match (status, submitted) {
                (0, Submitted::Proposed) => RetryDecision::New,
                (0, Submitted::Answered) => RetryDecision::Retry,
                _ => RetryDecision::Refused(status),
            }
        }
    }

    #[test]
    fn a_request_with_a_forgotten_digest_counts_as_a_retry_only_within_its_login() {
        let refused = RetryDecision::Refused(status::INVALID_COMMAND);
        for logs_fingerprints in [false, true] {
            let mut primary = Primary::busy(logs_fingerprints);
            for (login, number, has_other_content, expected) in [
                (1, 199, false, RetryDecision::Retry),
                (1, 200, true, refused),
                (1, 1, false, RetryDecision::Refused(status::NOT_COMMITTED)),
                (2, 200, false, RetryDecision::Retry),
                (2, 199, true, refused),
                (2, 1, true, RetryDecision::New),
                (2, 1, true, RetryDecision::Retry),
                (2, 199, true, RetryDecision::New),
                (3, 1, true, RetryDecision::Retry),
            ] {
                let found = primary.send(login, number, has_other_content);
                assert_eq!(found, expected, "request {number} of login {login}");
            }
        }
    }
}
