//! Restarting a replica in place: how a group whose log is in memory gets over a loss.
//!
//! Such a replica may crash at any time, so peers need no new rule for one that writes out what it
//! has applied, drops its log and commit point, and opens again on its views and segments. It does
//! that when the group has gone on without ops that are committed here (see [`super::divergence`]),
//! and when no replica can lead for lack of ops or messages (see [`super::standstill`]). After that
//! the cold-start probe finds the longest run of messages.
//!
//! A replica whose messages differ from the group's opens as *diverged*. It answers no poll and
//! does not lead, but acknowledges ops, so that the primary can commit and offer its state. Its
//! segments stay until their replacements are staged.

use biplane_vsr as vsr;

use crate::config::options::LossCause;
use crate::format::batch::BatchHeader;
use crate::log::partition::Partition;
use crate::node::context::{Context, while_busy};
use crate::node::reasons::Divergence;
use crate::purge::Purge;
use crate::recovery::{Recovered, Verdict, scan};
use crate::storage::superblock::Superblock;

/// The losses that one replica may have had, and its restart after one.
#[derive(Debug)]
pub(crate) struct Restart {
    stage: Stage,
    /// The process was killed, and the replica has worked in no view since. `true` once it has had
    /// to take part in an election: then no quorum with a log was there to do without it.
    has_elected: Option<bool>,
}

#[derive(Debug, PartialEq, Eq)]
enum Stage {
    Running,
    /// It takes no frames, and is taken down once everything applied is written.
    Draining(LossCause),
}

impl Restart {
    /// `was_killed` with messages that it had not written, and without a prepare log.
    pub(crate) fn new(was_killed: bool) -> Self {
        Self {
            stage: Stage::Running,
            has_elected: was_killed.then_some(false),
        }
    }

    pub(crate) fn wake(&self) -> u64 {
        while_busy(self.is_pending())
    }

    pub(crate) fn is_pending(&self) -> bool {
        self.stage != Stage::Running
    }

    /// Reports it if this change of role shows that a quorum's memory was lost.
    pub(crate) fn on_role(&mut self, role: vsr::RoleChange, part: &Partition, cx: &mut Context) {
        match role {
            vsr::RoleChange::Recovering { .. } => {}
            vsr::RoleChange::ViewChange { .. } => self.has_elected = self.has_elected.map(|_| true),
            vsr::RoleChange::Primary { .. } | vsr::RoleChange::Backup { .. } => {
                if self.has_elected.take() == Some(true) {
                    part.report_loss(LossCause::QuorumRestarted, cx);
                }
            }
        }
    }

    /// This replica's history is not the group's; whether a restart begins by that. A prepare log
    /// rules such a loss out, so there the files are damaged: they are quarantined, and the replica
    /// is refilled.
    pub(crate) fn give_up(
        &mut self,
        reason: Divergence,
        part: &Partition,
        cx: &mut Context,
    ) -> bool {
        if self.is_pending() || !cx.is_replicated() {
            return false;
        }
        if part.state.persisted {
            cx.resets.push((part.id(), reason));
            return false;
        }
        tracing::info!(group = %part.id(), %reason, "resetting the replica's in-memory log");
        part.report_loss(reason.cause(), cx);
        self.stage = Stage::Draining(reason.cause());
        true
    }

    /// What recovery would find in the folder now.
    pub(crate) fn recovered(
        &self,
        part: &Partition,
        superblock: &Superblock,
        purge: &Purge,
    ) -> Recovered {
        if superblock.is_dormant() {
            return Recovered::empty(Verdict::Absent);
        }
        // The batches at the end of the segments, as far as they are known without reading them.
        let mut marks = part.state.marks.clone();
        if marks.is_empty() {
            let stored = part.state.resident.iter().filter(|entry| entry.count() > 0);
            for batch in stored.filter_map(|entry| BatchHeader::of_prepare(&entry.message)) {
                marks.push((batch.base_offset, batch.checksum));
            }
            scan::extend_marks(&mut marks, &[]);
        }
        Recovered {
            superblock: superblock.durable(),
            segments: part.segments.iter().cloned().collect(),
            marks,
            offsets: part.state.offsets.committed_all(),
            applied_generation: purge.applied(),
            purged: purge.recorded(),
            ledger: part.ledger.clone(),
            faults: part.faults.clone(),
            is_restart: true,
            is_diverged: self.stage == Stage::Draining(LossCause::Diverged),
            ..Recovered::empty(Verdict::Usable)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::testing::partition;

    #[test]
    fn a_log_in_memory_restarts_once_and_a_persisted_one_is_quarantined() {
        for persisted in [false, true] {
            let ((mut part, mut cx), mut restart) = (partition(3), Restart::new(false));
            part.state.persisted = persisted;
            let begun = [(); 2].map(|()| restart.give_up(Divergence::Standstill, &part, &mut cx));
            assert_eq!(begun, [!persisted, false]);
            assert_eq!(cx.losses.len(), usize::from(!persisted));
            assert_eq!(cx.resets.is_empty(), restart.is_pending());
        }
    }
}
