//! Checks and runs the operator commands that act on the agreement: `biplane drain`, `biplane
//! lead`, `biplane freeze`, and the handover for `biplane recover root-password`.
//!
//! None of them is an op in a log: they change this node's state or start a handover. The driver
//! first asks `check`, so that it can tell the operator why a command would have no effect.

use biplane_metadata_plane::{MetadataPlane, io};
use biplane_wire::{ErrorCode, ReplicaId};
use tracing::info;

use super::Agreement;
use super::features::Feature;
use super::peers::Peer;
use crate::export::may_back_up;
use crate::network::Moment;
use crate::{Account, Steering, user_of};

const NO_PRIMARY: &str = "this node does not lead the metadata group";

/// Returns why the command would have no effect now, or `None` if it would work.
///
/// Fails if the operator lacks the permission. A freeze or thaw also fails with
/// `TransientNotAccepted` if a retry may help: at the primary, or once the feature level has risen.
pub(super) fn check(
    agreement: &Agreement,
    metadata: &MetadataPlane,
    operator: Account,
    command: Steering,
) -> Result<Option<&'static str>, ErrorCode> {
    if matches!(command, Steering::Freeze | Steering::Thaw) {
        // These commands need the same permissions as `biplane backup`.
        may_back_up(metadata, operator)?;
        let level = agreement.level_report(metadata.replica().config());
        // The feature level is about to rise if it is below that of this node's build, and nothing
        // keeps it there.
        let is_rising = level.cluster < level.build && level.obstacles.is_empty();
        return match obstacle(agreement, metadata, command) {
            Some(reason) if reason == NO_PRIMARY || is_rising => {
                Err(ErrorCode::TransientNotAccepted)
            }
            obstacle => Ok(obstacle),
        };
    }
    let permissions = user_of(metadata, operator)?.permissions.as_ref();
    if !permissions.is_some_and(|granted| granted.global.manage_servers) {
        return Err(ErrorCode::Unauthorized);
    }
    Ok(obstacle(agreement, metadata, command))
}

/// Returns the text for the operator if the state of the cluster rules the command out.
fn obstacle(
    agreement: &Agreement,
    metadata: &MetadataPlane,
    command: Steering,
) -> Option<&'static str> {
    let replica = metadata.replica();
    let peers = &agreement.peers;
    match command {
        Steering::Drain if replica.config().replica_count == 1 => {
            Some("a single node has no peer to lead in its place")
        }
        Steering::Drain | Steering::Undrain | Steering::ConfirmEmpty(_) => None,
        // Only the metadata primary runs the remaining commands.
        _ if !replica.leads() || metadata.is_cut_off() => Some(NO_PRIMARY),
        Steering::Freeze | Steering::Thaw if !peers.hears_majority(replica.config()) => {
            Some(NO_PRIMARY)
        }
        Steering::Freeze if !may_change_freeze(agreement) => Some(
            "a freeze needs feature level 2 on every node; `biplane status` says what is \
             missing",
        ),
        Steering::Freeze | Steering::Thaw => None,
        Steering::Lead(node) if node == replica.config().replica => None,
        Steering::Lead(node) => match peers.get(node).map(Peer::condition) {
            None => Some("the roster has no such node"),
            Some(None) => Some("that node is down, or runs an older release"),
            Some(Some(it)) if it.is_fit => None,
            Some(Some(it)) if it.is_leaving => {
                Some("that node is drained or stopping, or its disk or key is at fault")
            }
            Some(Some(_)) => Some("that node is not ready, or has had a fault a moment ago"),
        },
    }
}

/// Runs the command, and returns `false` if an obstacle prevents that. `now` has the wall clock as
/// corrected by the peers' clocks, which becomes the id of a new freeze.
pub(super) fn run(
    agreement: &mut Agreement,
    metadata: &mut MetadataPlane,
    command: Steering,
    now: Moment,
    out: &mut Vec<io::Output>,
) -> bool {
    if obstacle(agreement, metadata, command).is_some() {
        return false;
    }
    let may_change_freeze = may_change_freeze(agreement);
    let view = metadata.view();
    let freezing = &mut agreement.freezing;
    match command {
        Steering::Freeze => freezing.freeze(view, now.micros, now.tick),
        Steering::Thaw if may_change_freeze => freezing.thaw(view, now.tick),
        Steering::Thaw => {}
        Steering::Lead(node) if node == metadata.replica().config().replica => {}
        Steering::Lead(node) => metadata.hand_over_to(node, out),
        _ => agreement.leadership.is_drained = command == Steering::Drain,
    }
    true
}

/// Hands the metadata group to a fit peer that must be primary to reset root's password. A primary
/// with a reset of its own finishes that first.
pub(super) fn hand_over_for_root_reset(
    agreement: &mut Agreement,
    metadata: &mut MetadataPlane,
    now: u64,
    out: &mut Vec<io::Output>,
) {
    let askers = agreement
        .peers
        .with_condition(|peer| peer.wants_lead && peer.is_fit);
    // One report interval separates two attempts to hand over.
    let interval = metadata.replica().config().timers.beat();
    if let Some(successor) = askers.iter().next()
        && metadata.replica().leads()
        && !agreement.condition.wants_lead
        && agreement.leadership.begins_handover(interval, now)
    {
        info!(%successor, "handing the metadata group over for a reset of root's password");
        metadata.hand_over_to(successor, out);
    }
}

/// Whether the command would change nothing on the node `own`.
pub(super) fn is_in_effect(agreement: &Agreement, own: ReplicaId, command: Steering) -> bool {
    match command {
        Steering::Freeze => agreement.freezing.is_frozen(),
        Steering::Thaw => !agreement.freezing.is_frozen(),
        Steering::Drain => agreement.is_drained(),
        Steering::Undrain => !agreement.is_drained(),
        Steering::Lead(node) => node == own,
        Steering::ConfirmEmpty(_) => false,
    }
}

/// Whether a freeze may begin or end. An Apache Iggy node that joins a frozen cluster suspends the
/// feature, and the freeze must still be possible to undo.
fn may_change_freeze(agreement: &Agreement) -> bool {
    agreement.has_feature(Feature::Freezes) || agreement.freezing.is_frozen()
}
