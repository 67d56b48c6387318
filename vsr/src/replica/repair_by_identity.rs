//! Lets a primary-elect request a prepare by its identity, when ordinary repair cannot supply it.
//!
//! A replica cannot verify an intact journal record that lies below a damaged one, so it doubts
//! that record and does not serve it. If all replicas' logs are damaged at different ops, each may
//! have what another lacks, and the election would never end. But the primary-elect knows the
//! identity of the highest op that it lacks, from the parent checksum of the next op. It asks all
//! peers for just that op, with the identity in the nonce field of `RequestPrepares`, and any peer
//! that has the prepare answers.

use biplane_wire::{Checksum, Command, Message, Op, PrepareHeader, RequestPreparesHeader};

use super::Replica;
use crate::io::Output;
use crate::mutation::mutated;

impl Replica {
    /// Asks all connected peers for the highest op that the primary-elect lacks, if its identity is
    /// known.
    pub(super) fn ask_by_identity(&mut self, out: &mut Vec<Output>) {
        let Some(elect) = self
            .role
            .primary_elect()
            .filter(|_| !mutated!(UnverifiedRecordUnserved))
        else {
            return;
        };
        // The range goes from the lowest op that may be missing to the head of the merged log.
        let ops = elect.first_unchecked(self.commit_min()).0..=elect.merged().head.0;
        let lacking = ops.rev().map(Op).find(|op| !self.log.is_verified(*op));
        let Some((op, identity)) = lacking.and_then(|op| Some((op, self.expected_identity(op)?)))
        else {
            return;
        };
        if let Some(elect) = self
            .role
            .election_mut()
            .and_then(|election| election.primary_elect.as_mut())
        {
            elect.requested_identity = Some(identity);
        }
        self.request_prepare(op, identity, out);
    }

    /// Asks all connected peers for the prepare of `op` with this identity. A peer that has it in
    /// its log answers with a `RepairPrepare`, whatever its status.
    pub fn request_prepare(&self, op: Op, identity: Checksum, out: &mut Vec<Output>) {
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
    }

    /// Whether this replica has requested exactly this prepare by identity. The caller then passes
    /// it to [`Replica::ingest_repaired`], which verifies and logs it, even if no ordinary repair
    /// is running.
    #[must_use]
    pub fn has_asked_for(&self, prepare: &PrepareHeader) -> bool {
        self.role
            .primary_elect()
            .is_some_and(|elect| elect.requested_identity == Some(prepare.frame.checksum()))
    }

    /// Returns the answer to a request whose nonce is the identity of a prepare in the log,
    /// verified or not. The caller sends it in place of the ordinary answer.
    #[must_use]
    pub fn answer_by_identity(&self, request: &RequestPreparesHeader) -> Option<Message> {
        let stored = self.log.entry(request.from_op())?;
        let is_requested =
            request.from_op() == request.to_op() && stored.checksum().0 == request.nonce();
        is_requested.then(|| stored.message.prepare_to_repair())
    }
}
