//! Repair by identity, for a primary-elect that ordinary repair does not bring further.
//!
//! A replica cannot prove an intact record that lies below a damaged one, so it does not serve it.
//! If the logs of all replicas are damaged in different places, each may hold what another lacks.
//! The elect knows the identity of the highest op that it lacks, from the op above. It asks all
//! peers for just that op, with the identity as the nonce, and any holder may answer.

use biplane_wire::{Command, Message, Op, PrepareHeader, RequestPreparesHeader};

use super::Replica;
use crate::io::Output;
use crate::mutation::mutated;

impl Replica {
    pub(super) fn ask_by_identity(&mut self, out: &mut Vec<Output>) {
        let Some(elect) = self
            .role
            .elect()
            .filter(|_| !mutated!(DoubtedRecordUnserved))
        else {
            return;
        };
        let ops = elect.first_unchecked(self.commit_min()).0..=elect.merged().head.0;
        let lacking = ops.rev().map(Op).find(|op| !self.log.is_verified(*op));
        let Some((op, identity)) = lacking.and_then(|op| Some((op, self.expected_identity(op)?)))
        else {
            return;
        };
        let mut request = RequestPreparesHeader::new(Command::RequestPrepares);
        request.frame.set_cluster(self.config.cluster);
        request.frame.set_replica(self.config.replica);
        request.set_group(self.config.group);
        request.set_nonce(identity.0);
        request.set_from_op(op);
        request.set_to_op(op);
        for peer in self.peers.reachable().iter() {
            self.send(peer, Message::sealed(request, &[]), out);
        }
        if let Some(elect) = self
            .role
            .election_mut()
            .and_then(|election| election.elect.as_mut())
        {
            elect.asked = Some(identity);
        }
    }

    /// Whether this replica has asked for this very prepare. The owner then hands it to
    /// [`Replica::ingest_repaired`] also outside a session of repair.
    #[must_use]
    pub fn has_asked_for(&self, prepare: &PrepareHeader) -> bool {
        self.role
            .elect()
            .is_some_and(|elect| elect.asked == Some(prepare.frame.checksum()))
    }

    /// The `RepairPrepare` for a request whose nonce is the identity of a prepare that is here,
    /// proven or not. The owner sends it in place of an ordinary answer.
    #[must_use]
    pub fn answer_by_identity(&self, request: &RequestPreparesHeader) -> Option<Message> {
        let held = self.log.held(request.from_op())?;
        let is_named = request.from_op() == request.to_op() && held.checksum().0 == request.nonce();
        is_named.then(|| held.message.prepare_to_repair())
    }
}
