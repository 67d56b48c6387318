//! Handles the requests in which a worker presents the receipt of its lease: acknowledgements and
//! extensions.
//!
//! | Event since the fetch | Why the receipt stores nothing |
//! |---|---|
//! | none, but the receipt is forged or another user's | No lease matches. |
//! | a restart or a failover | The lease is gone, or the partition finds that its view differs. |
//! | a seek | It has ended the lease. If it was in flight, the partition checks the poll's start. |
//! | a purge, or a new topic with the same id | The incarnation differs. |
//! | a new group with the same name | A topic never reuses a group's id. |

use std::time::Duration;

use biplane_partition_plane::{ConsumerKey, StoreMode};
use biplane_vsr::mutated;
use biplane_wire::request::{GetConsumerOffset, StoreConsumerOffset};
use biplane_wire::v12::Context;
use biplane_wire::{AckLevel, Codec as _, ErrorCode, Identifier, Message, View};

use super::leases::{Leases, status_of};
use super::resolve::resolve;
use super::sends;
use super::session::{Bound, Protocol, Request};
use super::step::{Served, Step, header_for_plane};
use super::work_requests::{Acknowledgement, LEASE_ENDED};
use crate::shard::{Answer, Cursor, Question};

/// Returns the cursor that a request names, and its partition's incarnation.
fn locate(
    step: &Step<'_>,
    named: &GetConsumerOffset<'_>,
    bound: Bound,
) -> Result<(Cursor, u64), ErrorCode> {
    let cursor = match resolve(step.metadata, named, bound.user.id, None, None) {
        Err(ErrorCode::PartitionNotFound) => return Err(LEASE_ENDED),
        target => target?.cursor(),
    };
    let (incarnation, _) = status_of(step.metadata.state(), cursor).ok_or(LEASE_ENDED)?;
    Ok((cursor, incarnation))
}

/// Returns the view in which this node leads a partition, or `None` after suspending the request
/// to find that out. A node that does not lead refuses, so that the listener forwards the request.
fn led_view(
    step: &mut Step<'_>,
    request: Request,
    cursor: Cursor,
    incarnation: u64,
) -> Result<Option<View>, ErrorCode> {
    let asked = (cursor.0, incarnation);
    match request.shard_answer {
        Some(Answer::Route(of, route)) if of == asked => match route {
            Some((view, primary)) if primary == step.policy.identity.replica => Ok(Some(view)),
            _ => Err(ErrorCode::TransientNotAccepted),
        },
        _ => {
            step.ask_shard(request, Question::Route(asked));
            Ok(None)
        }
    }
}

/// Whether a store of an offset comes with a receipt.
pub(super) fn is_acknowledgement(request: &Request) -> bool {
    request.info.protocol == Protocol::Http
        && Acknowledgement::decode(request.frame.body()).is_some()
}

/// Stores the offset of leased messages.
pub(super) fn acknowledge(
    step: &mut Step<'_>,
    leases: &mut Leases,
    request: Request,
    bound: Bound,
) -> Served {
    let (info, frame) = (request.info, request.frame.clone());
    let Acknowledgement {
        mut named,
        offset,
        secret,
    } = Acknowledgement::decode(frame.body()).ok_or(ErrorCode::InvalidCommand)?;
    let (cursor @ (group, key), incarnation) = locate(step, &named, bound)?;
    let lease = leases.find(cursor, bound.user, secret);
    let Some(lease) =
        lease.filter(|it| it.incarnation == incarnation || mutated!(ReceiptIgnoresIncarnation))
    else {
        // Only the primary knows that no lease matches.
        let view = led_view(step, request, cursor, incarnation)?;
        return view.map_or(Ok(()), |_| Err(LEASE_ENDED.into()));
    };
    let offset = offset.unwrap_or(lease.last);
    if offset > lease.last && !mutated!(AckPassesBatch) {
        return Err(ErrorCode::InvalidOffset.into());
    }
    // Replicas know a consumer group only by its numeric id.
    let (ConsumerKey::Group(id) | ConsumerKey::Consumer(id)) = key;
    named.consumer.id = Identifier::Numeric(id);
    let store = StoreConsumerOffset {
        consumer: named.consumer,
        stream: named.stream,
        topic: named.topic,
        partition: named.partition,
        offset,
        ack: AckLevel::Quorum,
    };
    let store = Message::from_parts(header_for_plane(&info, bound, group), &store.encode());
    let context = Some(Context::new(incarnation, 0, 0));
    let token = sends::submit_partition(step, info, context, group, store.into_unique(), |terms| {
        terms.wait_ticks = info.wait_ticks();
        terms.store = StoreMode::Acknowledge(lease.origin);
    });
    lease.ack = token.map(|token| (token, offset >= lease.last));
    Ok(())
}

/// Lets a lease end after `duration`. Returns its cursor, unless the request is suspended.
pub(super) fn extend(
    step: &mut Step<'_>,
    leases: &mut Leases,
    (request, bound): (Request, Bound),
    named: &GetConsumerOffset<'_>,
    (secret, duration): (u128, Duration),
) -> Result<Option<Cursor>, ErrorCode> {
    let info = request.info;
    let (cursor, incarnation) = locate(step, named, bound)?;
    let Some(view) = led_view(step, request, cursor, incarnation)? else {
        return Ok(None);
    };
    let lease = leases.find(cursor, bound.user, secret);
    let lease = lease.filter(|it| (it.incarnation, it.origin.view) == (incarnation, view));
    let lease = lease.ok_or(LEASE_ENDED)?;
    lease.extend(step.tick, duration);
    if !lease.is_live && !duration.is_zero() {
        // The group's members have waited long enough.
        return Err(LEASE_ENDED);
    }
    step.succeed(&info, &[]);
    Ok(Some(cursor))
}
