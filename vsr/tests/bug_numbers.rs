//! The numbers of the deliberate bugs are public: a caller may cast the enum.

use biplane_vsr::mutation::Bug;

#[test]
#[allow(deprecated)]
fn released_bugs_keep_their_numbers() {
    use Bug::*;
    #[rustfmt::skip]
    let released = [
        DoubtedRecordUnserved, IncarnationByView, DeletionPassesPurge, PurgeAnsweredEarly,
        UnlinkedIsAbsent, RetentionUnconfirmed, UnavailableIsDamaged, MissingStartsEmpty,
        ReadinessLatched, EmptyNodeLeads, SessionOutlivesUser, LostMembersStay, BudgetStaysFull,
        LeaseNotSkipped, SalvageMarksLast, RootNotAdopted, GroupsStayApart, OwnClockWins,
        HorizonIgnored, RowWithoutReceipt, UnknownProducerAccepted, InheritedProducerForgotten,
        FetchTargetKeepsRoute, OffsetRaisedBeforeRefusal, GrantsOutliveIds, JumpIsOmitted,
        ReplicationQuorumLow, ViewChangeQuorumLow, NackQuorumLow, HeldBeforeSync, DamagedIsDenied,
        DamagedIsForgotten, LogViewAtMerge, LogViewBeforeBodies, ViewBeforeRecord, LongestLogWins,
        RecoveringVotes, ParentUnchecked, RepairUnchecked, SuspectApplied, ElectWithoutBodies,
        ViewAdoptedAgain, AdoptsBelowCommit, SuffixForgotten, TimestampUnordered, NoRetransmission,
        NoHeartbeat, GapUnreported, LeftoversStay, WritingIsPresent, CutTakesWhatItKeeps,
        FetchedIsOwn, RefutedIsCertain, NoPersistRetry, StaleAcknowledgement, NameIsNoDenial,
        NoViewProbe, DuplicateExecuted, EpochIgnored, TableNotInstalled, PeerNeverChanges,
        RefusalIgnored, DigestUnchecked, OlderOfferTaken, OffsetNotRewound, DedupForgetsNewest,
        PurgeAtOnce, OffsetPublishedEarly, OvertakenIsAdopted, HeadlessClaimsView,
        LaterCommitRecorded, AppliedUnnamed, StaleRecordNames, ElectUnserved, FloorUnjudged,
        LaggardAskedAgain, AbsentPeerAsked, SilentPeerAsked, BarePrimaryMints, LookNotFollowed,
        LatecomerUntold, PurgePlaceForgotten, PurgeAfterInstall, EmptyStateAgain, FarQuestionHeard,
        WaitEndsNear, EmptyFolderClaimsView,
    ];
    for (number, bug) in released.into_iter().enumerate() {
        assert_eq!(bug as usize, number, "{bug:?}: new bugs go last");
    }
}
