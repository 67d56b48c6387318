//! Deliberate bugs, which prove that the tests and the simulator would find real ones.
//!
//! This crate and those built on it have points, written `mutated!(Name)`, at which one named rule
//! can be switched off for the running thread. Unless [`COMPILED_IN`] holds, each point is the
//! constant `false`. The bugs of all these crates are listed here, so that there is one switch.

use std::cell::Cell;

/// Whether this build can switch bugs on.
///
/// The feature `mutation` asks for it. Cargo unifies features across a workspace build, so the
/// server binary overrules it with `mutation-veto`. Only a debug build of the server's tests lifts
/// the veto, which lets `cargo test --workspace` build each crate once.
pub const COMPILED_IN: bool = cfg!(all(
    feature = "mutation",
    any(
        not(feature = "mutation-veto"),
        all(feature = "mutation-in-debug-tests", debug_assertions)
    )
));

/// Whether the named [`Bug`] is switched on.
#[doc(hidden)]
#[macro_export]
macro_rules! mutated {
    ($name:ident) => {
        ($crate::mutation::COMPILED_IN && $crate::mutation::Bug::$name.is_active())
    };
}

pub(crate) use mutated;

/// Declares [`Bug`], and [`Mutation`] as a view of its `closed` part.
///
/// Callers may cast a [`Bug`] to its number, so a new one goes to the end of `later`.
macro_rules! bugs {
    (
        open { $($(#[$open_doc:meta])* $open:ident,)* }
        closed { $($(#[$doc:meta])* $closed:ident,)* }
        later { $($(#[$later_doc:meta])* $later:ident,)* }
    ) => {
        /// A rule that does not hold.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[non_exhaustive]
        pub enum Bug {
            $($(#[$open_doc])* $open,)*
            $($(#[$doc])* $closed,)*
            $($(#[$later_doc])* $later,)*
        }

        /// The older bugs of [`Bug`], as a list that callers may match exhaustively.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Mutation {
            $($(#[$doc])* $closed,)*
        }

        impl From<Mutation> for Bug {
            #[allow(deprecated)]
            fn from(mutation: Mutation) -> Self {
                match mutation {
                    $(Mutation::$closed => Self::$closed,)*
                }
            }
        }
    };
}

bugs! {
    open {
        /// Repair: a record below a damaged one is served to nobody.
        DoubtedRecordUnserved,
        /// Node: only views tell incarnations apart, and a restart forgets the highest one.
        IncarnationByView,
        /// Node: segments to delete are counted while a purge is under way.
        DeletionPassesPurge,
        /// Node: a purge is answered before its markers have committed.
        PurgeAnsweredEarly,
        /// Node: a peer without a link to this node counts as having had no part in commits.
        UnlinkedIsAbsent,
        /// Partitions: each replica removes segments by the options that it happens to have.
        RetentionUnconfirmed,
        /// Partitions: a folder that cannot be read counts as damaged.
        UnavailableIsDamaged,
        /// Partitions: a group whose folders are missing on all nodes starts empty.
        MissingStartsEmpty,
        /// Node: once ready, a node stays ready.
        ReadinessLatched,
        /// Node: a replica with an empty disk takes part in the group at once.
        EmptyNodeLeads,
        /// Node: a session outlives its user, and acts as the next user with that id.
        SessionOutlivesUser,
        /// Node: members of consumer groups stay when their node is lost.
        LostMembersStay,
        /// Budget: bytes that were flushed still count as pending.
        BudgetStaysFull,
        /// Lease: after a power cut a single node goes on at the end of its files.
        LeaseNotSkipped,
        /// Salvage: the damaged redo files go before the node is marked as recovering.
        SalvageMarksLast,
        /// Agreement: a refilled node keeps the root user that it was started with.
        RootNotAdopted,
        /// Agreement: a group stays with the node that won its election.
        GroupsStayApart,
        /// Agreement: a node stamps by its own clock, whatever its peers' say.
        OwnClockWins,
        /// 0.12: a send without a receipt is executed, however old it is.
        HorizonIgnored,
        /// 0.12: a row of the deduplication window counts as a receipt.
        RowWithoutReceipt,
        /// 0.12: the batch of an unknown producer is executed if its sequence is 0.
        UnknownProducerAccepted,
        /// 0.12: a primary overlooks the producers of the batches that it inherited.
        InheritedProducerForgotten,
        /// 0.12: a backup answers a fetch target with 58, which keeps the reader there.
        FetchTargetKeepsRoute,
        /// 0.12: a poll raises the stored offset although it is refused.
        OffsetRaisedBeforeRefusal,
        /// Rights: a grant outlives its stream or topic.
        GrantsOutliveIds,
        /// Lease: a view that may have lost messages gives their offsets to new ones.
        JumpIsOmitted,
    }
    closed {
        /// One acknowledgement too few commits an op.
        ReplicationQuorumLow,
        /// One vote too few starts a view.
        ViewChangeQuorumLow,
        /// One denial too few discards an op.
        NackQuorumLow,
        /// A prepare counts as held before it is on disk.
        HeldBeforeSync,
        /// An entry that cannot be read is denied in a vote.
        DamagedIsDenied,
        /// An entry that cannot be read is taken for one that never was.
        DamagedIsForgotten,
        /// An elect takes on the log view when the votes are merged, not when it has the log.
        LogViewAtMerge,
        /// A backup records the log view of an adopted log before it has the bodies.
        LogViewBeforeBodies,
        /// View messages leave before the view is on disk.
        ViewBeforeRecord,
        /// The longest log wins a merge, not the one of the highest log view.
        LongestLogWins,
        /// A restarted replica takes part in view changes at once.
        RecoveringVotes,
        /// The parent of a live prepare is not looked at.
        ParentUnchecked,
        /// A repaired prepare is believed whatever it is.
        RepairUnchecked,
        /// What is committed is applied without proof that the entry held is the committed one.
        SuspectApplied,
        /// What an elect has named counts as what it holds.
        ElectWithoutBodies,
        /// A delayed announcement of the present view is adopted again.
        ViewAdoptedAgain,
        /// An announcement that ends below what is committed is adopted.
        AdoptsBelowCommit,
        /// A new primary does not take over what is uncommitted.
        SuffixForgotten,
        /// Timestamps follow the wall clock alone.
        TimestampUnordered,
        /// Unacknowledged prepares are not sent again.
        NoRetransmission,
        /// A primary has no heartbeat.
        NoHeartbeat,
        /// A backup does not ask for what it lacks.
        GapUnreported,
        /// Leftovers above an adopted head stay.
        LeftoversStay,
        /// A write on its way counts as held in a vote.
        WritingIsPresent,
        /// Replacing an entry takes what stands above it off the disk.
        CutTakesWhatItKeeps,
        /// What was fetched for a view that did not start is passed off as the own log.
        FetchedIsOwn,
        /// An entry of the recorded view is certain at boot even if a later log refutes it.
        RefutedIsCertain,
        /// A failed superblock write is not tried again.
        NoPersistRetry,
        /// Acknowledgements of an older view count.
        StaleAcknowledgement,
        /// A header without its body is no denial.
        NameIsNoDenial,
        /// A replica in a view change does not ask for the announcement it missed.
        NoViewProbe,
        /// A request that was executed before is executed again.
        DuplicateExecuted,
        /// Requests of a session that was replaced are executed.
        EpochIgnored,
        /// A transferred client table comes without its sessions.
        TableNotInstalled,
        /// Repair: a peer that has nothing to give is asked again, and nobody else.
        PeerNeverChanges,
        /// Repair: a peer that says it no longer has a range is not believed.
        RefusalIgnored,
        /// State transfer: what was fetched is complete whatever its digest.
        DigestUnchecked,
        /// State transfer: state older than what is here is taken on.
        OlderOfferTaken,
        /// Partitions: the next offset stays where a suffix that was dropped had left it.
        OffsetNotRewound,
        /// Partitions: the window of a producer ends one request too early, and its newest one is
        /// new again.
        DedupForgetsNewest,
        /// Partitions: a backup purges when metadata says so, not where the log says so.
        PurgeAtOnce,
        /// Partitions: readers are told of messages that are not committed.
        OffsetPublishedEarly,
        /// After a restart an announcement is adopted that a prepare of its view has overtaken.
        OvertakenIsAdopted,
        /// A vote claims its log view although it cannot name its head.
        HeadlessClaimsView,
        /// The commit point of an adopted log is recorded beside the log view of the older one.
        LaterCommitRecorded,
        /// An applied op without a record does not get its name from the view's log.
        AppliedUnnamed,
        /// Whatever record stands at the applied op at boot is its name.
        StaleRecordNames,
        /// Repair: who wants a transfer serves nobody, not even the elect.
        ElectUnserved,
        /// Repair: the cursor of what was seen waits for an op that the log has.
        #[deprecated(note = "its rule is gone; it changes nothing")]
        FloorUnjudged,
        /// Repair: a backup that lacks the same ops is asked again after each refused transfer.
        LaggardAskedAgain,
        /// State transfer: peers without a link get their turn.
        AbsentPeerAsked,
        /// State transfer: a peer that does not answer gets its turn in every round.
        SilentPeerAsked,
        /// Partitions: a primary mints although its log continues messages that it lacks.
        #[deprecated(note = "its rule is gone; it changes nothing")]
        BarePrimaryMints,
        /// Partitions: a backup that its primary looks at does not compare in turn.
        #[deprecated(note = "its rule is gone; it changes nothing")]
        LookNotFollowed,
        /// Partitions: a replica that comes after the primary's look is not made to compare.
        #[deprecated(note = "its rule is gone; it changes nothing")]
        LatecomerUntold,
        /// Partitions: that the place of a purge has become known is not written down.
        #[deprecated(note = "its rule is gone; it changes nothing")]
        PurgePlaceForgotten,
        /// Partitions: a purge that was reached takes the state from after it.
        PurgeAfterInstall,
        /// Partitions: a backup asks again for an empty state that is ahead of the log.
        #[deprecated(note = "its rule is gone; it changes nothing")]
        EmptyStateAgain,
        /// Partitions: a question from far above does not wait for metadata.
        FarQuestionHeard,
        /// Partitions: the wait for a far replica ends as soon as it is near.
        WaitEndsNear,
        /// Partitions: a folder that takes the place of a damaged one keeps its log view.
        EmptyFolderClaimsView,
    }
    later {
        /// Partitions: a shared file that was damaged casts doubt on all later partitions too.
        HealedDamageCounts,
        /// A node does not note what it serves to the members of consumer groups.
        WorkIsForgotten,
        /// Partitions: a record leaves the tail log before its partition's files are synced.
        RecordGoesUnsynced,
        /// Partitions: a start applies records that do not continue the checkpoint.
        VoidRecordReplayed,
        /// Partitions: the tail log drops the records of a partition that stays closed.
        UnopenedRecordsVoided,
        /// Partitions: a start applies only those records that have messages.
        ReplaySkipsOffsets,
    }
}

thread_local! {
    static ACTIVE: Cell<Option<Bug>> = const { Cell::new(None) };
}

impl Bug {
    /// Switches this bug on for this thread, in place of any other. `activate(None)` ends it.
    pub fn activate(self) {
        ACTIVE.set(Some(self));
    }

    /// Whether this bug is switched on for this thread.
    #[must_use]
    pub fn is_active(self) -> bool {
        COMPILED_IN && ACTIVE.get() == Some(self)
    }
}

/// Switches one bug on for every core of this thread, or all of them off.
pub fn activate(mutation: Option<Mutation>) {
    ACTIVE.set(mutation.map(Bug::from));
}

/// Whether a bug is switched on for this thread.
#[must_use]
pub fn is_active(mutation: Mutation) -> bool {
    mutation.is_active()
}

impl Mutation {
    /// Whether this bug is switched on for this thread.
    #[must_use]
    pub fn is_active(self) -> bool {
        Bug::from(self).is_active()
    }

    /// For tests: runs `scenario`, and then again with this bug on if bugs are [`COMPILED_IN`].
    ///
    /// # Panics
    ///
    /// If the scenario panics without the bug, or does not panic with it.
    #[track_caller]
    pub fn assert_caught_by(self, scenario: fn()) {
        scenario();
        if COMPILED_IN {
            activate(Some(self));
            let outcome = std::panic::catch_unwind(scenario);
            activate(None);
            assert!(outcome.is_err(), "the scenario passes with {self:?}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_bug_is_on_at_a_time() {
        let on = || (mutated!(NoHeartbeat), mutated!(ReadinessLatched));
        activate(Some(Mutation::NoHeartbeat));
        assert_eq!(on(), (COMPILED_IN, false));
        Bug::ReadinessLatched.activate();
        assert_eq!(on(), (false, COMPILED_IN));
        activate(None);
        assert_eq!(on(), (false, false));
    }

    #[test]
    fn a_scenario_must_pass_without_the_bug_and_fail_with_it() {
        let holds = |scenario: fn()| {
            std::panic::catch_unwind(|| Mutation::NoHeartbeat.assert_caught_by(scenario)).is_ok()
        };
        assert!(holds(|| assert!(!mutated!(NoHeartbeat))));
        assert!(!holds(|| panic!("always")));
        assert_eq!(holds(|| ()), !COMPILED_IN);
    }
}
