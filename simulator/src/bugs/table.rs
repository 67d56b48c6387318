//! The table of deliberate bugs: the name of each, the oracles that must find it, the profile and
//! the number of seeds.

use super::{Bug, Expectation, Mutation};
use crate::options::Profile;

/// Rows of the form `bug, name: [oracles] in seeds of profile with settings;`.
macro_rules! expect {
    ($($bug:expr, $name:literal: $oracles:tt in $seeds:literal of $profile:ident
        $(with $settings:expr)?;)+) => {
        &[$(Expectation {
            mutation: $bug,
            name: $name,
            found_by: &$oracles,
            profile: Profile::$profile,
            settings: expect!(@settings $($settings)?),
            seeds: $seeds,
            witness: None,
        }),+]
    };
    (@settings) => { &[] };
    (@settings $settings:expr) => { $settings };
}

/// The bugs that a search from any seed finds.
pub const MUTATIONS: &[Expectation] = expect! {
    Mutation::SyncIsIgnored, "sync-is-ignored": ["O4", "O10"] in 10 of Lite with &["replicas=3"];
    Mutation::SuperblockIsNotWritten, "superblock-is-not-written":
        ["O3", "O10"] in 20 of Lite with &["replicas=3"];
    Mutation::VoteCountsTwice, "vote-counts-twice": ["O4", "O1"] in 20 of Net with &["replicas=5"];
    Mutation::AnswerBeforeCommit, "answer-before-commit":
        ["O5"] in 10 of Lite with &["replicas=3"];
    Mutation::RestartForgetsTheDisk, "restart-forgets-the-disk":
        ["O1", "O3", "O5", "O10", "panic"] in 20 of Lite with &["replicas=3"];
    Mutation::CommitAboveHead, "commit-above-head":
        ["O4", "O1"] in 20 of Lite with &["replicas=3"];
    Mutation::NoElection, "no-election": ["O17"] in 20 of Lite with &["replicas=3"];
    Mutation::PollDropsAMessage, "poll-drops-a-message": ["O7"] in 10 of Calm with &["replicas=3"];
    Mutation::Core(Bug::PlacedWithoutSync), "placed-without-sync":
        ["O4", "O10"] in 20 of Net with &["replicas=3", "placed=0"];
    Mutation::Core(Bug::PlacedWithHeader), "placed-with-header":
        ["O22", "O31"] in 60 of Crash with &["replicas=3", "placed=0"];
    Mutation::Core(Bug::ReplicationQuorumLow), "replication-quorum-low": ["O4"] in 8 of Lite;
    Mutation::Core(Bug::ViewChangeQuorumLow), "view-change-quorum-low":
        ["O1", "O3", "O11"] in 40 of Lite;
    Mutation::Core(Bug::NackQuorumLow), "nack-quorum-low": ["O1", "O11"] in 12 of Lite;
    Mutation::Core(Bug::DurableBeforeSync), "held-before-sync": ["O4", "O10"] in 8 of Lite;
    Mutation::Core(Bug::DamagedIsForgotten), "damaged-is-forgotten":
        ["O10"] in 10 of Decay with &["replicas=5"];
    Mutation::Core(Bug::DamagedIsNacked), "damaged-is-denied":
        ["O11"] in 40 of Decay with &["replicas=5"];
    Mutation::Core(Bug::LogViewAtMerge), "log-view-at-merge": ["O3"] in 10 of Lite;
    Mutation::Core(Bug::LogViewBeforeBodies), "log-view-before-bodies": ["O3"] in 20 of Lite;
    Mutation::Core(Bug::ViewBeforeRecord), "view-before-record": ["O3"] in 8 of Lite;
    Mutation::Core(Bug::LongestLogWins), "longest-log-wins": ["O1"] in 172 of Lite;
    Mutation::Core(Bug::SuspectApplied), "suspect-applied": ["O1", "O17"] in 8 of Lite;
    Mutation::Core(Bug::ElectWithoutBodies), "elect-without-bodies": ["panic"] in 8 of Lite;
    Mutation::Core(Bug::ViewAdoptedAgain), "view-adopted-again":
        ["O1", "O4", "O11"] in 250 of Lite with &["datagram=true", "replay=300000"];
    Mutation::Core(Bug::SuffixForgotten), "suffix-forgotten": ["panic", "O1"] in 8 of Lite;
    Mutation::Core(Bug::TimestampUnordered), "timestamp-unordered": ["O2"] in 8 of Lite;
    Mutation::Core(Bug::NoRetransmission), "no-retransmission": ["O17"] in 16 of Lite;
    Mutation::Core(Bug::NoHeartbeat), "no-heartbeat": ["O17"] in 300 of Calm with &["replicas=3"];
    Mutation::Core(Bug::GapUnreported), "gap-unreported": ["O17"] in 8 of Lite;
    Mutation::Core(Bug::OldSuffixStays), "leftovers-stay": ["panic"] in 12 of Lite;
    Mutation::Core(Bug::ReplacementTruncatesSuffix), "cut-takes-what-it-keeps":
        ["O10"] in 700 of Lite;
    Mutation::DirectoryIsNotSynced, "directory-is-not-synced":
        ["O3", "O4", "O10", "O16"] in 20 of Lite with &["replicas=3"];
    Mutation::SuperblockInPlace, "superblock-in-place":
        ["O3", "O10", "panic"] in 20 of Lite with &["replicas=3"];
    Mutation::FrameOfAnotherGroup, "frame-of-another-group":
        ["O13"] in 20 of Net with &["replicas=3"];
    Mutation::RepairedBodyDiffers, "repaired-body-differs":
        ["O1", "O12"] in 10 of Lite with &["replicas=3"];
    Mutation::Core(Bug::DuplicateExecuted), "duplicate-executed":
        ["O8"] in 20 of Net with &["replicas=3"];
    Mutation::Core(Bug::TableNotInstalled), "table-not-installed":
        ["O14", "O8", "O9"] in 10 of Transfer with METADATA_MOVES;
    Mutation::Core(Bug::RefusalIgnored), "refusal-ignored":
        ["O17"] in 20 of Transfer with &["replicas=3"];
    // Rewound metadata mostly removes a partition, or breaks an invariant, before O12 compares it.
    Mutation::Core(Bug::OlderOfferTaken), "older-offer-taken":
        ["O12", "O31", "panic"] in 32 of Transfer with METADATA_MOVES;
    Mutation::Core(Bug::DedupForgetsNewest), "dedup-forgets-newest":
        ["O6", "O8"] in 20 of Net with &["replicas=3"];
    Mutation::Core(Bug::OffsetPublishedEarly), "offset-published-early":
        ["O7"] in 20 of Net with &["replicas=3"];
    Mutation::Core(Bug::ReadinessNeverReset), "readiness-latched":
        ["O18"] in 200 of Crash with &["replicas=3", "operator=true"];
    Mutation::Core(Bug::EmptyNodeLeads), "empty-node-leads":
        ["O1", "O5", "O11", "O18"] in 200 of Calm with &["replicas=3", "operator=true"];
    Mutation::Core(Bug::SessionOutlivesUser), "session-outlives-user":
        ["O20"] in 100 of Calm with &["replicas=3", "users=true", "clients=6", "requests=1500"];
    Mutation::Core(Bug::LostMembersStay), "lost-members-stay":
        ["O17"] in 100 of Crash with &["replicas=3", "groups=true"];
    Mutation::Core(Bug::BudgetStaysFull), "budget-stays-full":
        ["O17"] in 20 of Net with &["replicas=3", "budget=32", "clients=8", "think=5"];
    Mutation::Core(Bug::UnverifiedRecordUnserved), "doubted-record-unserved":
        ["O17"] in 200 of Decay with &["replicas=3", "misdirect=100"];
    Mutation::Core(Bug::LeaseNotSkipped), "lease-not-skipped":
        ["O5"] in 20 of Crash with &["replicas=1"];
    Mutation::Core(Bug::RedoRemovedBeforeMark), "salvage-marks-last": ["O10"] in 200 of Crash with
        &["replicas=3", "recovery=true", "crash=700", "absence=100", "safety=10"];
    Mutation::Core(Bug::RootNotAdopted), "root-not-adopted":
        ["O1", "O14", "O17"] in 40 of Crash with &["replicas=3", "operator=true", "mishaps=true"];
    Mutation::Core(Bug::GroupsStayApart), "groups-stay-apart":
        ["O17"] in 20 of Crash with &["replicas=3"];
    Mutation::Core(Bug::OwnClockWins), "own-clock-wins":
        ["O25"] in 40 of Calm with &["replicas=3", "mishaps=true"];
    Mutation::Core(Bug::PermissionsOutliveIds), "grants-outlive-ids": ["O26"] in 20 of Calm with
        &["replicas=3", "users=true", "churn=true", "clients=6", "requests=1500"];
    // Without O28, which would object before a batch is stored twice.
    Mutation::Core(Bug::ExpiredRetryExecuted), "horizon-ignored": ["O27"] in 20 of Net with
        &["replicas=1", "v12=4", "linkfaults=30000", "crash=700", "absence=100", "silent=O28"];
    Mutation::Core(Bug::RequestNumberIsReceipt), "row-without-receipt":
        ["O28"] in 100 of Net with LONE_RESTARTS;
    Mutation::Core(Bug::UnknownProducerAccepted), "unknown-producer-accepted":
        ["O27"] in 20 of Net with LONE_RESTARTS;
    Mutation::Core(Bug::InheritedProducerForgotten), "inherited-producer-forgotten":
        ["O27"] in 200 of Net with SLOW_ELECTIONS;
    Mutation::Core(Bug::MultiPollKeepsRoute), "fetch-target-keeps-route":
        ["O29"] in 20 of Net with &["replicas=3", "v12=3"];
    Mutation::Core(Bug::OffsetRaisedBeforeRefusal), "offset-raised-before-refusal":
        ["O23"] in 60 of Net with &["replicas=3", "v12=3", "depth=1", "think=5", "safety=5"];
    Mutation::Core(Bug::JumpIsOmitted), "jump-is-omitted":
        ["O6"] in 40 of Correlated with &["replicas=3", "v12=3"];
};

/// A single node that often forgets what 0.12 clients have sent.
const LONE_RESTARTS: &[&str] = &[
    "replicas=1",
    "v12=4",
    "linkfaults=30000",
    "crash=700",
    "absence=100",
    "safety=10",
    "think=20",
];

/// Many producers, and new primaries that take long to commit what they inherit.
const SLOW_ELECTIONS: &[&str] = &[
    "replicas=3",
    "v12=12",
    "clients=1",
    "think=10",
    "safety=6",
    "partition=700",
    "slow=300000",
    "tiny=false",
    "partitions=1",
];

/// Enough changes of metadata to leave a short journal behind, and nodes that lose their disks.
const METADATA_MOVES: &[&str] = &[
    "replicas=3",
    "groups=true",
    "users=true",
    "clients=8",
    "think=5",
    "requests=2000",
    "wipe=4000",
];

/// Oracles, each with a bug that no other oracle finds in some run within its budget of seeds.
pub const NEEDED: &[(&str, &str)] = &[
    ("O3", "log-view-before-bodies"),
    ("O5", "answer-before-commit"),
    ("O7", "offset-published-early"),
    ("O8", "duplicate-executed"),
    ("O10", "salvage-marks-last"),
    ("O11", "damaged-is-denied"),
    ("O17", "no-retransmission"),
];

/// Rules whose absence no run has shown yet, and how many seeds were tried: of `lite` or with
/// bare groups, and of `crash`, `purge` and `transfer` where the rule belongs to the planes. Each
/// is tested by a scripted scenario; a second rule covers for it in whole runs, or what would show
/// it is rarer than the faults that are drawn.
pub const SURVIVORS: &[(Mutation, &str, u64)] = &[
    // The node core unbinds a superseded session before the table is asked.
    (Mutation::Core(Bug::EpochIgnored), "epoch-ignored", 60),
    (
        Mutation::Core(Bug::OffsetNotRewound),
        "offset-not-rewound",
        60,
    ),
    (Mutation::Core(Bug::NoPersistRetry), "no-persist-retry", 240),
    (
        Mutation::Core(Bug::RecoveringVotes),
        "recovering-votes",
        750,
    ),
    (
        Mutation::Core(Bug::ParentUnchecked),
        "parent-unchecked",
        900,
    ),
    (
        Mutation::Core(Bug::RepairUnchecked),
        "repair-unchecked",
        300,
    ),
    (
        Mutation::Core(Bug::AdoptsBelowCommit),
        "adopts-below-commit",
        950,
    ),
    (
        Mutation::Core(Bug::WritingIsPresent),
        "writing-is-present",
        480,
    ),
    (Mutation::Core(Bug::FetchedIsOwn), "fetched-is-own", 300),
    (
        Mutation::Core(Bug::ContradictedIsVerified),
        "refuted-is-certain",
        300,
    ),
    (
        Mutation::Core(Bug::StaleAcknowledgement),
        "stale-acknowledgement",
        300,
    ),
    (
        Mutation::Core(Bug::MissingBodyNotNacked),
        "name-is-no-denial",
        300,
    ),
    (Mutation::Core(Bug::NoViewProbe), "no-view-probe", 300),
    (
        Mutation::Core(Bug::PeerNeverChanges),
        "peer-never-changes",
        60,
    ),
    (Mutation::Core(Bug::PurgeAtOnce), "purge-at-once", 60),
    // With `transfer` and chunks of state that were damaged before they were sealed.
    (Mutation::Core(Bug::DigestUnchecked), "digest-unchecked", 8),
    // Fixed bugs that their seeds no longer reproduce. Each was tried in the profile that found it.
    (
        Mutation::Core(Bug::AppliedLacksIdentity),
        "applied-unnamed",
        1_200,
    ),
    (Mutation::Core(Bug::ElectUnserved), "elect-unserved", 2_400),
    (
        Mutation::Core(Bug::EmptyFolderClaimsView),
        "empty-folder-claims-view",
        1_200,
    ),
];
