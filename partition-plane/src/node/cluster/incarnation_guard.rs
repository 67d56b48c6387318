//! Uses view numbers to detect frames that belong to another incarnation of a partition.
//!
//! Frames do not name their incarnation. Suppose that a node is down while a topic is deleted and
//! created again. It restarts with the old group, and hears from the new one before its metadata
//! says that they differ. It would acknowledge ops of a log that is not its own, and lose them when
//! its metadata catches up. Barriers prevent that, but each protects only its own link. This guard
//! is for Apache Iggy peers, which send no barriers, and for frames from a link that has ended.
//!
//! After a deletion, a new group starts far above the views of the old one (see `CreatedViews` in
//! the metadata plane). So a frame from a far higher view begins a *wait*: such frames are dropped
//! until the host has confirmed that metadata is up to date. By then a deleted group is closed here
//! too. Peers resend the dropped frames. Frames from nearby views do not interrupt the wait, or two
//! replicas that share a view far below the others would keep each other there for ever.
//!
//! During the wait the group elects no primary. If the frame was from its own incarnation after
//! all, a primary in the low view would commit writes that the higher view discards.
//!
//! A prepare that repair brings from an older incarnation (a `RepairPrepare` frame) is refused at
//! once: a group never prepared anything in a view below its first one.

use std::collections::BTreeMap;

use biplane_wire::{GroupId, ReplicaFrame, View};

/// The distance in views from which a frame may belong to another incarnation. A new group skips
/// twice as many views, because an old group that is cut off keeps raising its view and so comes
/// closer.
const FAR_VIEWS: u32 = 32;
/// The number of times that the host must confirm that metadata is up to date, to end a wait. Once
/// is not enough, because the first confirmations may have been in transit for a long time.
const CONFIRMATIONS: u64 = 3;

/// Tracks the groups that have received a frame from a far higher view.
#[derive(Debug, Default)]
pub(crate) struct IncarnationGuard {
    /// The number of times that the host has confirmed metadata.
    confirmed: u64,
    waits: BTreeMap<GroupId, Wait>,
}

/// The wait of one such group.
#[derive(Debug, Clone, Copy)]
struct Wait {
    /// The view of the frame that began the wait. A frame far above this view may belong to yet
    /// another incarnation, and begins a new wait.
    view: View,
    /// The number of confirmations from which the group accepts these frames.
    due: u64,
}

impl IncarnationGuard {
    /// Counts a confirmation that this node's metadata includes everything that was committed when
    /// the metadata primary last sent a message.
    pub(crate) fn confirm(&mut self) {
        self.confirmed += 1;
    }

    /// Whether a group in view `own`, which was created in view `first`, may accept this frame.
    pub(crate) fn admits(
        &mut self,
        group: GroupId,
        (first, own): (View, View),
        frame: &ReplicaFrame,
    ) -> bool {
        let Some(view) = claimed_view(frame) else {
            return true;
        };
        if matches!(frame, ReplicaFrame::RepairPrepare(_)) && view < first {
            return false;
        }
        match frame {
            ReplicaFrame::DoViewChange(_) => self.admits_view_change(group, own, view),
            _ => self.admits_view(group, own, view),
        }
    }

    /// Whether a group in view `own` may accept a `DoViewChange` or a position from `view`. During
    /// a wait, those from nearby views are refused twice as long as those from far views, which
    /// leaves time for the latter to be resent.
    pub(crate) fn admits_view_change(&mut self, group: GroupId, own: View, view: View) -> bool {
        let is_far = view.0 >= own.0.saturating_add(FAR_VIEWS);
        self.admits_view(group, own, view)
            && (is_far
                || self
                    .waits
                    .get(&group)
                    .is_none_or(|wait| self.confirmed >= wait.due + CONFIRMATIONS))
    }

    /// Whether a group in view `own` may act on a peer's claim that the group has reached `view`.
    fn admits_view(&mut self, group: GroupId, own: View, view: View) -> bool {
        let known = self.waits.get(&group).copied();
        if view.0 < own.0.saturating_add(FAR_VIEWS) {
            // End the wait only when the group has reached that view. Getting close is not enough,
            // because the other incarnation may raise its view just as quickly.
            // The deliberate bug `HighViewWaitEndsEarly` ends the wait once the views are close.
            let slack = if biplane_vsr::mutated!(HighViewWaitEndsEarly) {
                FAR_VIEWS - 1
            } else {
                0
            };
            if known.is_some_and(|wait| wait.view.0.saturating_sub(slack) <= own.0) {
                self.waits.remove(&group);
            }
            return true;
        }
        let is_same = |wait: &Wait| view.0.saturating_sub(wait.view.0) < FAR_VIEWS;
        let begun = Wait {
            view,
            due: self.confirmed + CONFIRMATIONS,
        };
        let wait = known.filter(is_same).unwrap_or(begun);
        self.waits.insert(group, wait);
        self.confirmed >= wait.due
    }

    /// Forgets the wait of a group that was closed.
    pub(crate) fn forget(&mut self, group: GroupId) {
        self.waits.remove(&group);
    }
}

/// Returns the view that a frame claims its group has reached.
fn claimed_view(frame: &ReplicaFrame) -> Option<View> {
    // The deliberate bug `HighViewProbeHandled` lets a probe from a far higher view pass at once.
    if biplane_vsr::mutated!(HighViewProbeHandled)
        && matches!(frame, ReplicaFrame::RequestStartView(_))
    {
        return None;
    }
    let is_claim = matches!(
        frame,
        ReplicaFrame::Prepare(_)
            | ReplicaFrame::Commit(_)
            | ReplicaFrame::StartViewChange(_)
            | ReplicaFrame::DoViewChange(_)
            | ReplicaFrame::StartView(_)
            | ReplicaFrame::RepairPrepare(_)
            // A restarted replica moves to a view above all those in which it is probed.
            | ReplicaFrame::RequestStartView(_)
    );
    is_claim.then(|| frame.message().generic().frame.view())
}

#[cfg(test)]
mod tests {
    use biplane_wire::{
        Command, Message, Operation, PrepareHeader, RequestStartViewHeader, StartViewHeader,
        decode_replica, prepare,
    };

    use super::*;

    const GROUP: GroupId = GroupId(7);

    #[test]
    fn a_waiting_group_accepts_a_far_do_view_change_before_a_near_one() {
        let mut guard = IncarnationGuard::default();
        let mut accepted = |confirmations| {
            (0..confirmations).for_each(|_| guard.confirm());
            [68, 5].map(|view| guard.admits_view_change(GROUP, View(4), View(view)))
        };
        assert_eq!(accepted(0), [false, false]);
        assert_eq!(accepted(CONFIRMATIONS), [true, false]);
        assert_eq!(accepted(CONFIRMATIONS), [true, true]);
    }

    fn start_view(view: u32) -> ReplicaFrame {
        let mut header = StartViewHeader::new(Command::StartView);
        header.frame.set_view(View(view));
        header.set_group(GROUP);
        decode_replica(Message::sealed(header, &[])).expect("a sound frame")
    }

    fn probe(view: u32) -> ReplicaFrame {
        let mut header = RequestStartViewHeader::new(Command::RequestStartView);
        header.frame.set_view(View(view));
        header.set_group(GROUP);
        decode_replica(Message::sealed(header, &[])).expect("a sound frame")
    }

    #[test]
    fn near_frames_pass_at_once_and_far_probes_wait() {
        let mut guard = IncarnationGuard::default();
        assert!(guard.admits(GROUP, (View(0), View(5)), &start_view(5 + FAR_VIEWS - 1)));
        assert!(guard.admits(GROUP, (View(0), View(5)), &start_view(0)));
        assert!(guard.admits(GROUP, (View(0), View(5)), &probe(5 + FAR_VIEWS - 1)));
        assert!(!guard.admits(GROUP, (View(0), View(5)), &probe(5 + 10 * FAR_VIEWS)));
        for _ in 0..CONFIRMATIONS {
            guard.confirm();
        }
        assert!(guard.admits(GROUP, (View(0), View(5)), &probe(5 + 10 * FAR_VIEWS)));
    }

    #[test]
    fn frames_from_far_wait_until_metadata_was_confirmed_since() {
        let mut guard = IncarnationGuard::default();
        (0..10).for_each(|_| guard.confirm());
        let far = start_view(5 + FAR_VIEWS);
        for _ in 0..CONFIRMATIONS {
            assert!(
                !guard.admits(GROUP, (View(0), View(5)), &far),
                "not confirmed since"
            );
            guard.confirm();
        }
        assert!(guard.admits(GROUP, (View(0), View(5)), &far));
        assert!(
            guard.admits(GROUP, (View(0), View(5)), &far),
            "and stays so"
        );
    }

    #[test]
    fn a_group_that_caught_up_or_was_closed_waits_again() {
        let mut guard = IncarnationGuard::default();
        assert!(!guard.admits(GROUP, (View(0), View(0)), &start_view(FAR_VIEWS)));
        (0..CONFIRMATIONS).for_each(|_| guard.confirm());
        assert!(guard.admits(GROUP, (View(0), View(0)), &start_view(FAR_VIEWS)));
        assert!(guard.admits(GROUP, (View(0), View(FAR_VIEWS)), &start_view(FAR_VIEWS)));
        assert!(!guard.admits(
            GROUP,
            (View(0), View(FAR_VIEWS)),
            &start_view(2 * FAR_VIEWS)
        ));
        (0..CONFIRMATIONS).for_each(|_| guard.confirm());
        guard.forget(GROUP);
        assert!(!guard.admits(
            GROUP,
            (View(0), View(FAR_VIEWS)),
            &start_view(2 * FAR_VIEWS)
        ));
    }

    #[test]
    fn frames_from_near_do_not_interrupt_the_wait_and_another_incarnation_begins_one() {
        let mut guard = IncarnationGuard::default();
        let group = (View(0), View(5));
        for _ in 0..CONFIRMATIONS {
            assert!(!guard.admits(GROUP, group, &start_view(100)));
            assert!(guard.admits(GROUP, group, &start_view(6)));
            guard.confirm();
        }
        assert!(guard.admits(GROUP, group, &start_view(100)));
        assert!(guard.admits(GROUP, group, &start_view(100 + FAR_VIEWS - 1)));
        assert!(!guard.admits(GROUP, group, &start_view(100 + FAR_VIEWS)));
    }

    #[test]
    fn a_view_that_stays_just_far_ahead_is_accepted_in_the_end() {
        let mut guard = IncarnationGuard::default();
        let last = CONFIRMATIONS as u32;
        for own in 0..=last {
            let group = (View(0), View(own));
            assert!(guard.admits(GROUP, group, &probe(own + FAR_VIEWS - 1)));
            let is_accepted = guard.admits(GROUP, group, &start_view(own + FAR_VIEWS));
            assert_eq!(is_accepted, own == last, "in view {own}");
            guard.confirm();
        }
    }

    fn repaired(view: u32) -> ReplicaFrame {
        let mut header = PrepareHeader::new(Command::Prepare);
        header.frame.set_view(View(view));
        header.set_group(GROUP);
        header.set_operation(Operation::SendMessages);
        let prepare = prepare::build_with_body(header, &[]);
        decode_replica(prepare.prepare_to_repair()).expect("a sound frame")
    }

    #[test]
    fn what_was_prepared_before_the_group_existed_is_refused_for_good() {
        let mut guard = IncarnationGuard::default();
        let group = (View(64), View(66));
        assert!(guard.admits(GROUP, group, &repaired(64)));
        assert!(!guard.admits(GROUP, group, &repaired(63)));
        (0..2 * CONFIRMATIONS).for_each(|_| guard.confirm());
        assert!(!guard.admits(GROUP, group, &repaired(63)));
        assert!(!guard.admits(GROUP, group, &repaired(66 + FAR_VIEWS)));
    }
}
