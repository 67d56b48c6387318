//! Mutation testing: deliberate bugs, which prove that the tests and the simulator would find real
//! ones.
//!
//! This crate and those built on it have points, written `mutated!(Name)`, at which one named rule
//! can be switched off for the current thread. Unless [`COMPILED_IN`] is true, each point is the
//! constant `false`. The bugs of all these crates are listed here, so that there is one switch.
//! Each comment in the list describes the faulty behaviour. Outside consensus, it first names the
//! affected part of the system.

use std::cell::Cell;

/// Whether this build can switch bugs on.
///
/// The Cargo feature `mutation` enables that. Cargo unifies features across a workspace build, so
/// the server binary disables it again with the feature `mutation-veto`. Only a debug build of the
/// server's tests lifts the veto, which lets `cargo test --workspace` build each crate once.
pub const COMPILED_IN: bool = cfg!(all(
    feature = "mutation",
    any(
        not(feature = "mutation-veto"),
        all(feature = "mutation-in-debug-tests", debug_assertions)
    )
));

/// Whether the named [`Bug`] is switched on.
#[macro_export]
macro_rules! mutated {
    ($name:ident) => {
        ($crate::mutation::COMPILED_IN && $crate::mutation::Bug::$name.is_active())
    };
}

pub(crate) use mutated;

/// A deliberate bug: one rule that is switched off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Bug {
    /// One acknowledgement too few commits an op.
    ReplicationQuorumLow,
    /// One `DoViewChange` too few starts a view.
    ViewChangeQuorumLow,
    /// One nack too few discards an op.
    NackQuorumLow,
    /// A prepare counts as durable before it is on disk.
    DurableBeforeSync,
    /// An unreadable entry is nacked in a `DoViewChange`.
    DamagedIsNacked,
    /// An unreadable entry is treated as if it never existed.
    DamagedIsForgotten,
    /// A primary-elect raises its log view at the merge, before it has the whole log.
    LogViewAtMerge,
    /// A backup records the log view of an adopted log before it has the bodies.
    LogViewBeforeBodies,
    /// Messages of a view are sent before the view is on disk.
    ViewBeforeRecord,
    /// The longest log wins a merge, not the one of the highest log view.
    LongestLogWins,
    /// A restarted replica takes part in view changes at once.
    RecoveringVotes,
    /// The parent checksum of a prepare from the primary is not checked.
    ParentUnchecked,
    /// A repaired prepare is accepted as verified without a check.
    RepairUnchecked,
    /// An entry below the commit point is applied without proof that it is the committed one.
    SuspectApplied,
    /// A primary-elect starts its view with the merged headers, without fetching the bodies.
    ElectWithoutBodies,
    /// A delayed `StartView` of the current view is adopted again.
    ViewAdoptedAgain,
    /// A `StartView` that ends below the commit point is adopted.
    AdoptsBelowCommit,
    /// A new primary drops the uncommitted ops.
    SuffixForgotten,
    /// Timestamps follow the wall clock alone.
    TimestampUnordered,
    /// Unacknowledged prepares are not sent again.
    NoRetransmission,
    /// A primary sends no heartbeats.
    NoHeartbeat,
    /// A backup does not request the ops that it lacks.
    GapUnreported,
    /// Old entries above the head of an adopted log are kept.
    OldSuffixStays,
    /// A `DoViewChange` marks a prepare as present that is still being written.
    WritingIsPresent,
    /// Replacing an entry also truncates the valid entries above it from the disk.
    ReplacementTruncatesSuffix,
    /// Prepares fetched for a view that did not start count as part of the replica's own log.
    FetchedIsOwn,
    /// An entry of the recorded view counts as verified at boot even if a later entry
    /// contradicts it.
    ContradictedIsVerified,
    /// A failed superblock write is not tried again.
    NoPersistRetry,
    /// Acknowledgements of an older view count.
    StaleAcknowledgement,
    /// A header without its body does not count as a nack.
    MissingBodyNotNacked,
    /// A replica in a view change does not probe for a `StartView` that it missed.
    NoViewProbe,
    /// A request that was executed before is executed again.
    DuplicateExecuted,
    /// Requests of a session that was replaced are executed.
    EpochIgnored,
    /// A transferred client table comes without its sessions.
    TableNotInstalled,
    /// Repair: a peer that has nothing to send is asked again, and no other peer is.
    PeerNeverChanges,
    /// Repair: a peer that says it no longer has a range is not believed.
    RefusalIgnored,
    /// State transfer: the digest of the fetched data is not checked.
    DigestUnchecked,
    /// State transfer: state that is older than the local state is installed.
    OlderOfferTaken,
    /// Partitions: the next offset is not rewound when a suffix of the log is dropped.
    OffsetNotRewound,
    /// Partitions: the deduplication window of a producer ends one request too early, so a
    /// retry of its newest request is executed again.
    DedupForgetsNewest,
    /// Partitions: a backup purges as soon as the metadata has the purge, and not at its marker
    /// in the log.
    PurgeAtOnce,
    /// Partitions: readers are told of messages that are not committed.
    OffsetPublishedEarly,
    /// After a restart, a `StartView` is adopted although the log has a later prepare of that
    /// view.
    StaleStartViewAdopted,
    /// A `DoViewChange` claims its log view although the sender lacks the header of its head.
    LogViewWithoutHead,
    /// The commit point of an adopted log is recorded beside the log view of the older one.
    LaterCommitRecorded,
    /// An applied op without a record does not get its identity from the view's log.
    AppliedLacksIdentity,
    /// At boot, the applied op gets its identity from an unverified record.
    IdentityFromStaleRecord,
    /// A batch is placed in its segment with its header, before it is committed.
    PlacedWithHeader,
    /// The prepare log refers to a placed batch that is not synced.
    PlacedWithoutSync,
    /// Placed batches are cut while the prepare log refers to them.
    TailCutUnreleased,
    /// Retention removes a segment while the prepare log refers to it.
    RemovedUnreleased,
    /// Repair: a replica that needs a transfer serves no peer, not even the primary-elect.
    ElectUnserved,
    /// Repair: a backup that lacks the same ops is asked again after each refused transfer.
    LaggingPeerAskedAgain,
    /// State transfer: disconnected peers are asked too.
    AbsentPeerAsked,
    /// State transfer: a peer that does not answer is asked again in every round.
    SilentPeerAsked,
    /// Partitions: a pending purge deletes transferred state that dates from after the purge.
    PurgeAfterInstall,
    /// Partitions: a probe with a far higher view, which may come from another incarnation, is
    /// handled before the metadata is known to be current.
    HighViewProbeHandled,
    /// Partitions: the wait that a frame of a far higher view has begun ends as soon as the
    /// group's view is close to that view.
    HighViewWaitEndsEarly,
    /// Partitions: a folder that replaces a damaged one keeps its log view.
    EmptyFolderClaimsView,
    /// Repair: a record below a damaged one is never served to a peer.
    UnverifiedRecordUnserved,
    /// Node: only views distinguish a partition's incarnations, and a restart forgets the
    /// highest view.
    IncarnationByView,
    /// Node: a request to delete the oldest segments is resolved to an offset while a purge is
    /// under way.
    DeletionPassesPurge,
    /// Node: a purge is answered before its markers have committed.
    PurgeAnsweredEarly,
    /// Node: a peer without a link to this node is assumed to have acknowledged nothing.
    UnlinkedIsAbsent,
    /// Partitions: each replica removes segments by its own copy of the topic's options, which
    /// may be outdated.
    RetentionUnconfirmed,
    /// Partitions: a folder that cannot be read counts as damaged.
    UnavailableIsDamaged,
    /// Partitions: a group whose folders are missing on all nodes starts empty.
    MissingStartsEmpty,
    /// Node: once ready, a node stays ready.
    ReadinessNeverReset,
    /// Node: a replica with an empty disk takes part in the group at once, without a refill.
    EmptyNodeLeads,
    /// Node: a session outlives its user, and acts as the next user with that id.
    SessionOutlivesUser,
    /// Node: members of consumer groups stay when their node is lost.
    LostMembersStay,
    /// Memory budget: bytes that were flushed still count as unflushed.
    BudgetStaysFull,
    /// Lease: after a power cut a single node continues at the end of its files, without an
    /// offset jump.
    LeaseNotSkipped,
    /// Recovery from damaged redo files: they are removed before the node is marked as
    /// recovering.
    RedoRemovedBeforeMark,
    /// Node: a refilled node keeps the root user that it was started with.
    RootNotAdopted,
    /// Node: a group stays with the node that won its election, and is not handed over to the
    /// metadata primary.
    GroupsStayApart,
    /// Node: it takes timestamps from its own clock, even if its peers' clocks disagree.
    OwnClockWins,
    /// Protocol 0.12: a send without a receipt is executed, however old it is.
    ExpiredRetryExecuted,
    /// Protocol 0.12: a client's recent request numbers, kept for deduplication, count as a
    /// receipt.
    RequestNumberIsReceipt,
    /// Protocol 0.12: the batch of an unknown idempotent producer is executed if its sequence
    /// number is 0.
    UnknownProducerAccepted,
    /// Protocol 0.12: a primary overlooks the producers of the batches that it inherited.
    InheritedProducerForgotten,
    /// Protocol 0.12: a backup answers for one partition of a multi-partition poll with
    /// `TransientNotAccepted`, so the reader keeps asking that backup.
    MultiPollKeepsRoute,
    /// Protocol 0.12: a poll raises the stored offset although it is refused.
    OffsetRaisedBeforeRefusal,
    /// Permissions: a permission on a stream or topic remains after that is deleted.
    PermissionsOutliveIds,
    /// Lease: a view that may have lost messages gives their offsets to new ones.
    JumpIsOmitted,
    /// Partitions: damage to a shared file also makes partitions amnesic that were created
    /// later.
    RepairedDamageCounts,
    /// A node does not record what it serves to the members of consumer groups.
    ServedOffsetsForgotten,
    /// Partitions: a record leaves the tail log before its partition's files are synced.
    RecordGoesUnsynced,
    /// Partitions: a start applies tail log records that do not continue the checkpoint.
    StaleTailRecordReplayed,
    /// Partitions: the tail log drops the records of a partition that stays closed.
    UnopenedRecordsDropped,
    /// Partitions: a start applies only those tail log records that have messages.
    ReplaySkipsOffsets,
    /// Shared commits: a batch retires an epoch before the writes of that epoch are synced in
    /// their own files.
    EpochRetiredBeforeSync,
    /// Shared commits: a start applies the newest writes of the redo files first.
    CommitsReplayedInReverse,
    /// Workers: any receipt for a partition counts as that of its lease.
    ReceiptIgnoresSecret,
    /// Workers: another user may use a receipt.
    ReceiptIgnoresUser,
    /// Workers: a receipt outlives a purge of its partition.
    ReceiptIgnoresIncarnation,
    /// Workers: a lease outlives a seek.
    SeekKeepsLease,
    /// Workers: an acknowledgement may name an offset beyond its batch.
    AckPassesBatch,
    /// Workers: a partition with a live lease is served again.
    LeaseIsShared,
    /// Partitions: an acknowledgement is stored in a later view than that of its poll.
    AckIgnoresView,
    /// Partitions: an acknowledgement is stored although the offset was rewound since its poll.
    AckIgnoresStart,
    /// Partitions: an acknowledgement does not wait for the stores in flight.
    AckOvertakesStore,
    /// Conversion: a log in memory continues above the switch marker.
    MemoryPassesSwitch,
    /// Conversion: a replica at the switch marker adopts a view that began above it.
    SwitchInLongerView,
    /// Conversion: a replica switches once it alone has synced the marker.
    SwitchWithoutQuorum,
    /// Conversion: a replica reports the marker as synced in a view that its checkpoint lacks.
    SyncedInEarlierView,
    /// Conversion: a converted replica answers the query of an election by position.
    ConvertedAnswersPositions,
    /// Conversion: a converted replica offers its state to one whose log is in memory.
    ConvertedOffersToMemory,
    /// Conversion: an offset jump follows the switch marker.
    JumpFollowsSwitch,
    /// Conversion: a start goes by the topic's options, and not by the partition's folder.
    OptionsDecideDurability,
    /// A primary whose state has no position starts its log at op 0, as Apache Iggy does.
    BaseAtOpZero,
    /// Repair: op 1 is served although the log began on top of messages.
    OpOneServedOnBase,
}

thread_local! {
    static ACTIVE: Cell<Option<Bug>> = const { Cell::new(None) };
}

/// Switches one bug on for all code on this thread, or all bugs off.
pub fn activate(bug: Option<Bug>) {
    ACTIVE.set(bug);
}

impl Bug {
    /// Whether this bug is switched on for this thread.
    #[must_use]
    pub fn is_active(self) -> bool {
        COMPILED_IN && ACTIVE.get() == Some(self)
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
        let on = || (mutated!(NoHeartbeat), mutated!(ReadinessNeverReset));
        activate(Some(Bug::NoHeartbeat));
        assert_eq!(on(), (COMPILED_IN, false));
        activate(Some(Bug::ReadinessNeverReset));
        assert_eq!(on(), (false, COMPILED_IN));
        activate(None);
        assert_eq!(on(), (false, false));
    }

    #[test]
    fn a_scenario_must_pass_without_the_bug_and_fail_with_it() {
        let passes = |scenario: fn()| {
            std::panic::catch_unwind(|| Bug::NoHeartbeat.assert_caught_by(scenario)).is_ok()
        };
        assert!(passes(|| assert!(!mutated!(NoHeartbeat))));
        assert!(!passes(|| panic!("always")));
        assert_eq!(passes(|| ()), !COMPILED_IN);
    }
}
