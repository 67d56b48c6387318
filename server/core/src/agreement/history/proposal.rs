//! Chooses the id of a history by single-decree Paxos, with metadata views as its ballots and node
//! reports as its messages. Nodes compare that id before they exchange ops, so a history must never
//! get two.
//!
//! A primary that hears a majority in its view proposes the latest cluster identity (here:
//! *identity*) among them, or a random one if there is none. Once a majority has stored that
//! proposal in the same view, every later primary finds it, so it is confirmed as the id.

use biplane_vsr::{Quorums, Replica};

use super::claim::HISTORY_LEVEL;
use crate::agreement::features::Features;
use crate::agreement::peers::{Peer, Peers};
use crate::agreement::report::{Ballot, Report};
use crate::cluster_identity::ClusterIdentity;

/// Returns this node's `Ballot`: its view, and the identity that it has stored. The view acts as a
/// Paxos promise, so only a member in status Normal whose view is durable has one.
pub(super) fn own_ballot(replica: &Replica, features: &Features) -> Option<Ballot> {
    let is_durable = || replica.status().view_durable == replica.view();
    let works = replica.is_normal() && replica.is_member() && is_durable();
    works.then(|| Ballot {
        view: replica.view().0,
        stored: features.stored_identity(),
    })
}

/// Runs the proposer's part on the metadata primary. Returns the id once it is confirmed.
pub(super) fn advance(peers: &Peers, features: &mut Features, replica: &Replica) -> Option<u64> {
    let own = own_ballot(replica, features).filter(|_| replica.leads())?;
    let nodes = replica.config().replica_count;
    let is_majority = |predicate: &dyn Fn(&Report) -> bool| {
        // Only recent reports count, and only those of peers that may have this history.
        let reports = peers.iter().filter_map(Peer::same_history_report);
        let agreeing = reports.filter(|report| report.settings.nodes == nodes && predicate(report));
        agreeing.count() + 1 >= Quorums::new(nodes).view_change.into()
    };
    let ballot = |report: &Report| report.lineage.ballot;
    let is_in_view = |report: &Report| ballot(report).is_some_and(|theirs| theirs.view == own.view);
    if !is_majority(&is_in_view) {
        return None;
    }
    let record = features.record_mut();
    let proposal = ClusterIdentity::propose(replica, record.identity);
    record.identity = Some(proposal);
    // Apache Iggy stores no identity, so a cluster that may still have such nodes could lose its
    // identity, and confirm another one later. So confirmation waits until that is ruled out: the
    // cluster is at its first boot (`is_founding`), has never had such a build (`is_complete`), or
    // has reached `HISTORY_LEVEL`.
    let is_permanent =
        nodes == 1 || record.is_founding || record.is_complete() || record.level >= HISTORY_LEVEL;
    let is_stored =
        own.stored == Some(proposal) && is_majority(&|report| ballot(report) == Some(own));
    (is_permanent && is_stored).then_some(proposal.number())
}
