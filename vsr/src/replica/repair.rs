//! The replica's side of repair: it reports which ops are missing, and verifies the prepares that
//! peers send for them (chapter 03 section 6.9, chapter 04 sections 2.2, 2.6, 2.7).
//!
//! A repaired prepare comes from a peer's journal, not from the primary, and its frame does not say
//! which request it answers. So only its content can prove it right: the adopted or merged log
//! lists it, it is the parent of a verified prepare, or its op is committed and it chains to a
//! verified one. A committed prepare that cannot be proven yet enters the log as `FromPeer`. The
//! *repair window* is the range of ops above the applied one that the log accepts.

use biplane_wire::{Checksum, Command, Message, Op, PrepareHeader, ReplicaId, prepare};

use super::reconcile::has_same_identity;
use super::{Context, Replica};
use crate::io::{Ingest, IngestRefusal, NeedKind, Output, RepairNeed};
use crate::log::{PrepareEntry, Trust, has_parent};
use crate::mutation::mutated;
use crate::plane::{Plane, Source};
use crate::role::Role;
use crate::role::primary_elect::{Fetched, PrimaryElect};
use crate::suffix_merge::Vote;

impl Replica {
    /// Returns the ops that this replica lacks now. Returns `None` during a state transfer, and if
    /// the replica is neither Normal nor a primary-elect that has decided on its log.
    #[must_use]
    pub fn repair_need(&self) -> Option<RepairNeed> {
        if self.is_transferring() || self.is_detached() || self.halted.is_some() {
            return None;
        }
        match &self.role {
            Role::Primary(_) | Role::Backup { .. } => self.need_when_normal(),
            Role::ViewChange(election) => {
                self.need_of_elect(election.primary_elect.as_ref()?, election.votes())
            }
            Role::Recovering { .. } => None,
        }
    }

    /// Returns the ops that a Normal replica lacks, whether it is a backup or the primary.
    fn need_when_normal(&self) -> Option<RepairNeed> {
        let view = self.view();
        let need = |kind, from, to| RepairNeed {
            kind,
            from,
            to,
            sources: Vec::new(),
            view,
        };
        if mutated!(GapUnreported) {
            return None;
        }
        let suffix = self
            .adoption
            .first_missing_above(self.commit_max(), &self.log);
        let gap = self.missing_between(self.commit_min().next(), self.commit_max());
        if let Some((from, to)) = gap {
            let to = if suffix.is_some() && to == self.commit_max() {
                to.max(self.op_head)
            } else {
                to
            };
            return Some(need(NeedKind::Gap, from, to));
        }
        suffix.map(|from| need(NeedKind::Suffix, from, self.op_head))
    }

    /// Whether `op` need not be requested: it is verified, or a peer has sent it and it only awaits
    /// proof.
    fn is_received(&self, op: Op) -> bool {
        let stored = self.log.entry(op);
        stored.is_some_and(|stored| matches!(stored.trust, Trust::Verified | Trust::FromPeer))
    }

    /// Returns the ops of a range that a peer must send next.
    ///
    /// A peer's prepare cannot overrule a suspect entry; only the hash chain from above can. So
    /// holes come first, wherever they are. Then come the suspects from the top down, each as soon
    /// as the prepare above it is verified. A peer sends only a limited number of prepares at once,
    /// so asking for the lowest suspect first could bring the same refused ones again and again.
    ///
    /// Suspects are requested from below only if the prepare that would prove them is outside the
    /// repair window. Most of them are right, and each one that a peer confirms lets the window
    /// advance.
    fn missing_between(&self, from: Op, to: Op) -> Option<(Op, Op)> {
        let mut first = from;
        while first <= to && self.is_received(first) {
            first = first.next();
        }
        if first > to {
            return None;
        }
        let mut hole = first;
        while hole <= to && self.log.entry(hole).is_some() {
            hole = hole.next();
        }
        // An op outside the repair window could not be stored yet.
        if hole <= to && self.is_within_repair_window(hole) {
            return Some((hole, to));
        }
        let mut op = first;
        while op <= to {
            let fits = self.log.entry(op).is_some() || self.is_within_repair_window(op);
            let can_prove = self.verified_header_above(op).is_some() || self.is_anchor(op);
            if fits && !self.is_received(op) && can_prove {
                return Some((op, op));
            }
            op = op.next();
        }
        Some((first, to))
    }

    /// Returns the ops of the merged log that a primary-elect lacks.
    fn need_of_elect(&self, elect: &PrimaryElect, votes: &[Vote]) -> Option<RepairNeed> {
        let low = elect.first_unchecked(self.commit_min());
        let (from, to) = self.missing_between(low, elect.merged().head)?;
        let sources = self.elect_sources(from, votes);
        Some(RepairNeed {
            kind: NeedKind::Elect,
            from,
            to,
            sources,
            view: self.view(),
        })
    }

    /// Returns the voters that can serve `op`, best first: those that have the prepare listed in
    /// the merged log, then those that know the op to be committed. Other voters may have a
    /// replaced prepare there, so they come last, and only if the merged log lists none. Within
    /// each class, higher log views come first.
    fn elect_sources(&self, op: Op, votes: &[Vote]) -> Vec<ReplicaId> {
        let listed = self.view_log_header(op);
        let others = votes
            .iter()
            .filter(|vote| vote.replica != self.config.replica);
        let mut ranked: Vec<_> = others
            .filter_map(|vote| {
                let entry = vote.at(op).filter(|entry| entry.present);
                let stored = entry.and_then(|entry| entry.header.as_ref());
                let is_listed = stored
                    .zip(listed)
                    .is_some_and(|(stored, listed)| has_same_identity(stored, listed));
                let rank = match (is_listed, vote.commit >= op, stored.is_some()) {
                    (true, ..) => 0,
                    (false, true, _) => 1,
                    (false, false, true) if listed.is_none() => 2,
                    _ => return None,
                };
                Some((rank, std::cmp::Reverse(vote.log_view), vote.replica))
            })
            .collect();
        ranked.sort_unstable();
        ranked.into_iter().map(|(_, _, replica)| replica).collect()
    }

    /// Returns the identity that a prepare for `op` must have, if the view's log or a verified
    /// prepare above shows it.
    #[must_use]
    pub fn expected_identity(&self, op: Op) -> Option<Checksum> {
        if let Some(listed) = self.view_log_header(op) {
            return Some(listed.frame.checksum());
        }
        self.verified_header_above(op).map(PrepareHeader::parent)
    }

    /// Verifies a prepare from a peer's journal and adds it to the log. It arrives as a
    /// `RepairPrepare`, and the caller must have changed its command back to `Prepare`; all other
    /// checks happen here.
    pub fn ingest_repaired<P: Plane>(
        &mut self,
        prepare: Message,
        plane: &mut P,
        out: &mut Vec<Output>,
    ) -> Ingest {
        let mut cx = Context { plane, out };
        let was_asked =
            prepare.command() == Command::Prepare && self.has_asked_for(prepare.header());
        let outcome = match self.check_repaired(&prepare) {
            Ok(RepairDecision::Enter(trust)) => self.enter_repaired(prepare, trust, &mut cx),
            Ok(RepairDecision::AlreadyInLog) => {
                self.agree_with_peer(prepare.header::<PrepareHeader>().op());
                Ingest::Duplicate
            }
            Err(reason) => Ingest::Ignored(reason),
        };
        // A primary-elect that requests prepares singly, by identity, now asks for the next one.
        if was_asked && outcome == Ingest::Journaled {
            self.ask_by_identity(cx.out);
        }
        self.finish_call(&mut cx);
        outcome
    }

    /// Whether waiting brings no primary: every replica has been primary-elect with the votes of
    /// all others, and none could complete the log.
    #[must_use]
    pub fn has_failed_to_elect(&self) -> bool {
        self.failed_round().is_some_and(|round| round.is_complete)
    }

    /// Puts `prepare` in the place of a damaged entry, to end the state of
    /// [`Replica::has_failed_to_elect`]. Its header must be the one that the journal has for that
    /// entry. Returns whether the log has taken it, which a primary-elect never does.
    pub fn replace_damaged<P: Plane>(
        &mut self,
        prepare: Message,
        plane: &mut P,
        out: &mut Vec<Output>,
    ) -> bool {
        let header = prepare.header::<PrepareHeader>();
        let is_taken = self.has_failed_to_elect()
            && self.role.primary_elect().is_none()
            && header.op() > self.commit_min()
            && self.log.is_damaged(header.op())
            && !self.contradicts_neighbours(header)
            && plane.accept(&prepare, Source::Repair).is_ok();
        if is_taken {
            let mut cx = Context { plane, out };
            self.add_to_log(prepare, Trust::Verified, false, &mut cx);
            self.finish_call(&mut cx);
        }
        is_taken
    }

    /// Decides what to do with a repaired prepare. The error says why it is dropped.
    fn check_repaired(&self, prepare: &Message) -> Result<RepairDecision, IngestRefusal> {
        if prepare.command() != Command::Prepare {
            return Err(IngestRefusal::Corrupt);
        }
        let header = prepare.header::<PrepareHeader>();
        let is_own_group = header.group() == self.config.group
            // The prepares in old metadata logs have 0 as their group.
            || (self.config.group.is_metadata()
                && header.group().0 == 0
                && header.operation().is_metadata_plane());
        if header.frame.cluster() != self.config.cluster || !is_own_group {
            return Err(IngestRefusal::Corrupt);
        }
        if prepare::verify_ingest(header, prepare.body()).is_err() {
            return Err(IngestRefusal::Corrupt);
        }
        let is_working = self.is_normal() || self.role.primary_elect().is_some();
        if !is_working || self.halted.is_some() {
            return Err(IngestRefusal::Status);
        }
        if self.is_transferring() || self.is_detached() {
            return Err(IngestRefusal::Transferring);
        }
        let op = header.op();
        if op <= self.commit_min() {
            return Err(IngestRefusal::Applied);
        }
        let top = match self.role.primary_elect() {
            Some(elect) => elect.merged().head,
            None => self.commit_max().max(self.op_head),
        };
        if op > top || !self.is_within_repair_window(op) {
            return Err(IngestRefusal::OutOfScope);
        }
        self.decide_trust(header)
    }

    /// Decides whether a repaired prepare enters the log, and with which trust.
    fn decide_trust(&self, header: &PrepareHeader) -> Result<RepairDecision, IngestRefusal> {
        let op = header.op();
        if mutated!(RepairUnchecked) && self.log.entry(op).is_none() {
            return Ok(RepairDecision::Enter(Trust::Verified));
        }
        if self
            .view_log_header(op)
            .is_some_and(|listed| !has_same_identity(listed, header))
        {
            return Err(IngestRefusal::NotNamed);
        }
        let is_here = |stored: &PrepareEntry| {
            stored.trust == Trust::Verified || has_same_identity(stored.header(), header)
        };
        if self.log.entry(op).is_some_and(is_here) {
            return Ok(RepairDecision::AlreadyInLog);
        }
        if self.contradicts_neighbours(header) {
            return Err(IngestRefusal::Unchained);
        }
        if self.is_certain(header) {
            return Ok(RepairDecision::Enter(Trust::Verified));
        }
        if op > self.commit_max() {
            return Err(IngestRefusal::NotNamed);
        }
        if self
            .log
            .entry(op)
            .is_some_and(|stored| stored.trust != Trust::Stray)
        {
            // Neither prepare is proven, so the local one stays until the hash chain decides.
            return Err(IngestRefusal::Unchained);
        }
        Ok(RepairDecision::Enter(Trust::FromPeer))
    }

    /// Whether a prepare breaks the hash chain to a verified neighbour.
    fn contradicts_neighbours(&self, header: &PrepareHeader) -> bool {
        let identity = header.frame.checksum();
        let above = self.verified_header_above(header.op());
        let below = self.verified_identity_below(header.op());
        above.is_some_and(|above| !has_parent(above, identity))
            || below.is_some_and(|below| !has_parent(header, below))
    }

    /// Whether a prepare that contradicts no neighbour is proven to belong to this view's log.
    fn is_certain(&self, header: &PrepareHeader) -> bool {
        let op = header.op();
        let is_committed = op <= self.commit_max();
        let is_of_view = self.is_normal() && header.frame.view() == self.view();
        self.view_log_header(op).is_some()
            || self.verified_header_above(op).is_some()
            // A primary assigns each op only once in its view, and retransmits only its own log.
            || (is_committed && is_of_view)
            || self.is_anchor(op)
    }

    /// Whether the hash chain must be verified from a peer's prepare at `op`, because the
    /// `StartView` had no header at its commit point. The chain from below would not do: Apache
    /// Iggy can keep an op that a view change has dropped, and serves it among the committed ones.
    fn is_anchor(&self, op: Op) -> bool {
        op == self.commit_max() && self.adoption.lacks_commit_header()
    }

    fn enter_repaired<P: Plane>(
        &mut self,
        prepare: Message,
        trust: Trust,
        cx: &mut Context<'_, P>,
    ) -> Ingest {
        let op = prepare.header::<PrepareHeader>().op();
        if self.log.entry(op).is_some() {
            self.truncate_from(op, cx);
        }
        if let Err(reason) = cx.plane.accept(&prepare, Source::Repair) {
            return Ingest::Ignored(IngestRefusal::Plane(reason));
        }
        // A primary-elect records what it fetches, and whether that replaces a damaged entry,
        // because these prepares must not count as its own if the view never starts.
        let fills_damage = self.log.is_damaged(op);
        self.add_to_log(prepare, trust, false, cx);
        match self
            .role
            .election_mut()
            .and_then(|it| it.primary_elect.as_mut())
        {
            Some(elect) => elect.record_fetched(Fetched { op, fills_damage }),
            None => self.extend_head(),
        }
        Ingest::Journaled
    }

    /// Raises the trust in the unverified entry at `op`, because a peer has sent the same prepare.
    fn agree_with_peer(&mut self, op: Op) {
        let Some(stored) = self.log.entry(op) else {
            return;
        };
        if stored.trust == Trust::Verified {
            return;
        }
        let header = *stored.header();
        if self.contradicts_neighbours(&header) {
            return;
        }
        let is_certain = self.is_certain(&header);
        if !is_certain && op > self.commit_max() {
            return;
        }
        if is_certain {
            self.log.set_trust(op, Trust::Verified);
            self.verify_ancestors(op);
        } else {
            self.log.set_trust(op, Trust::FromPeer);
            // A later prepare that chains to this one may show by its `commit` that it is
            // committed.
            self.verify_by_commit_field(op);
        }
    }
}

/// What to do with a repaired prepare.
enum RepairDecision {
    /// The log already has an entry for it.
    AlreadyInLog,
    /// Add it to the log with this trust.
    Enter(Trust),
}
