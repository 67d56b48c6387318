//! The table of deliberate bugs: the name of each, the oracles that must find it, the profile and
//! the number of seeds.

use super::{Bug, Core, Expectation, Mutation};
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
    Mutation::Core(Core::ReplicationQuorumLow), "replication-quorum-low": ["O4"] in 8 of Lite;
    Mutation::Core(Core::ViewChangeQuorumLow), "view-change-quorum-low":
        ["O1", "O3", "O11"] in 40 of Lite;
    Mutation::Core(Core::NackQuorumLow), "nack-quorum-low": ["O1", "O11"] in 12 of Lite;
    Mutation::Core(Core::HeldBeforeSync), "held-before-sync": ["O4", "O10"] in 8 of Lite;
    Mutation::Core(Core::DamagedIsForgotten), "damaged-is-forgotten":
        ["O10"] in 10 of Decay with &["replicas=5"];
    Mutation::Core(Core::DamagedIsDenied), "damaged-is-denied":
        ["O11"] in 40 of Decay with &["replicas=5"];
    Mutation::Core(Core::LogViewAtMerge), "log-view-at-merge": ["O3"] in 10 of Lite;
    Mutation::Core(Core::LogViewBeforeBodies), "log-view-before-bodies": ["O3"] in 20 of Lite;
    Mutation::Core(Core::ViewBeforeRecord), "view-before-record": ["O3"] in 8 of Lite;
    Mutation::Core(Core::LongestLogWins), "longest-log-wins": ["O1"] in 172 of Lite;
    Mutation::Core(Core::SuspectApplied), "suspect-applied": ["O1", "O17"] in 8 of Lite;
    Mutation::Core(Core::ElectWithoutBodies), "elect-without-bodies": ["panic"] in 8 of Lite;
    Mutation::Core(Core::ViewAdoptedAgain), "view-adopted-again":
        ["O1", "O4", "O11"] in 250 of Lite with &["datagram=true", "replay=300000"];
    Mutation::Core(Core::SuffixForgotten), "suffix-forgotten": ["panic", "O1"] in 8 of Lite;
    Mutation::Core(Core::TimestampUnordered), "timestamp-unordered": ["O2"] in 8 of Lite;
    Mutation::Core(Core::NoRetransmission), "no-retransmission": ["O17"] in 16 of Lite;
    Mutation::Core(Core::NoHeartbeat), "no-heartbeat": ["O17"] in 300 of Calm with &["replicas=3"];
    Mutation::Core(Core::GapUnreported), "gap-unreported": ["O17"] in 8 of Lite;
    Mutation::Core(Core::LeftoversStay), "leftovers-stay": ["panic"] in 12 of Lite;
    Mutation::Core(Core::CutTakesWhatItKeeps), "cut-takes-what-it-keeps": ["O10"] in 700 of Lite;
    Mutation::DirectoryIsNotSynced, "directory-is-not-synced":
        ["O3", "O4", "O10", "O16"] in 20 of Lite with &["replicas=3"];
    Mutation::SuperblockInPlace, "superblock-in-place":
        ["O3", "O10", "panic"] in 20 of Lite with &["replicas=3"];
    Mutation::FrameOfAnotherGroup, "frame-of-another-group":
        ["O13"] in 20 of Net with &["replicas=3"];
    Mutation::RepairedBodyDiffers, "repaired-body-differs":
        ["O1", "O12"] in 10 of Lite with &["replicas=3"];
    Mutation::Core(Core::DuplicateExecuted), "duplicate-executed":
        ["O8"] in 20 of Net with &["replicas=3"];
    Mutation::Core(Core::TableNotInstalled), "table-not-installed":
        ["O14", "O8", "O9"] in 10 of Transfer with METADATA_MOVES;
    Mutation::Core(Core::RefusalIgnored), "refusal-ignored":
        ["O17"] in 20 of Transfer with &["replicas=3"];
    // Rewound metadata mostly removes a partition, or breaks an invariant, before O12 compares it.
    Mutation::Core(Core::OlderOfferTaken), "older-offer-taken":
        ["O12", "O31", "panic"] in 32 of Transfer with METADATA_MOVES;
    Mutation::Core(Core::DedupForgetsNewest), "dedup-forgets-newest":
        ["O6", "O8"] in 20 of Net with &["replicas=3"];
    Mutation::Core(Core::OffsetPublishedEarly), "offset-published-early":
        ["O7"] in 20 of Net with &["replicas=3"];
};

/// The same for the bugs of [`Bug`].
pub const BUGS: &[Expectation<Bug>] = expect! {
    Bug::ReadinessLatched, "readiness-latched":
        ["O18"] in 200 of Crash with &["replicas=3", "operator=true"];
    Bug::EmptyNodeLeads, "empty-node-leads":
        ["O1", "O5", "O11", "O18"] in 200 of Calm with &["replicas=3", "operator=true"];
    Bug::SessionOutlivesUser, "session-outlives-user":
        ["O20"] in 100 of Calm with &["replicas=3", "users=true", "clients=6", "requests=1500"];
    Bug::LostMembersStay, "lost-members-stay":
        ["O17"] in 100 of Crash with &["replicas=3", "groups=true"];
    Bug::BudgetStaysFull, "budget-stays-full":
        ["O17"] in 20 of Net with &["replicas=3", "budget=32", "clients=8", "think=5"];
    Bug::DoubtedRecordUnserved, "doubted-record-unserved":
        ["O17"] in 200 of Decay with &["replicas=3", "misdirect=100"];
    Bug::LeaseNotSkipped, "lease-not-skipped": ["O5"] in 20 of Crash with &["replicas=1"];
    Bug::SalvageMarksLast, "salvage-marks-last": ["O10"] in 200 of Crash with
        &["replicas=3", "recovery=true", "crash=700", "absence=100", "safety=10"];
    Bug::RootNotAdopted, "root-not-adopted":
        ["O1", "O14", "O17"] in 40 of Crash with &["replicas=3", "operator=true", "mishaps=true"];
    Bug::GroupsStayApart, "groups-stay-apart": ["O17"] in 20 of Crash with &["replicas=3"];
    Bug::OwnClockWins, "own-clock-wins": ["O25"] in 40 of Calm with &["replicas=3", "mishaps=true"];
    Bug::GrantsOutliveIds, "grants-outlive-ids": ["O26"] in 20 of Calm with
        &["replicas=3", "users=true", "churn=true", "clients=6", "requests=1500"];
    // Without O28, which would object before a batch is stored twice.
    Bug::HorizonIgnored, "horizon-ignored": ["O27"] in 20 of Net with
        &["replicas=1", "v12=4", "linkfaults=30000", "crash=700", "absence=100", "silent=O28"];
    Bug::RowWithoutReceipt, "row-without-receipt": ["O28"] in 100 of Net with LONE_RESTARTS;
    Bug::UnknownProducerAccepted, "unknown-producer-accepted":
        ["O27"] in 20 of Net with LONE_RESTARTS;
    Bug::InheritedProducerForgotten, "inherited-producer-forgotten":
        ["O27"] in 200 of Net with SLOW_ELECTIONS;
    Bug::FetchTargetKeepsRoute, "fetch-target-keeps-route":
        ["O29"] in 20 of Net with &["replicas=3", "v12=3"];
    Bug::OffsetRaisedBeforeRefusal, "offset-raised-before-refusal":
        ["O23"] in 60 of Net with &["replicas=3", "v12=3", "depth=1", "think=5", "safety=5"];
    Bug::JumpIsOmitted, "jump-is-omitted":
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
    (Mutation::Core(Core::EpochIgnored), "epoch-ignored", 60),
    (
        Mutation::Core(Core::OffsetNotRewound),
        "offset-not-rewound",
        60,
    ),
    (
        Mutation::Core(Core::NoPersistRetry),
        "no-persist-retry",
        240,
    ),
    (
        Mutation::Core(Core::RecoveringVotes),
        "recovering-votes",
        750,
    ),
    (
        Mutation::Core(Core::ParentUnchecked),
        "parent-unchecked",
        900,
    ),
    (
        Mutation::Core(Core::RepairUnchecked),
        "repair-unchecked",
        300,
    ),
    (
        Mutation::Core(Core::AdoptsBelowCommit),
        "adopts-below-commit",
        950,
    ),
    (
        Mutation::Core(Core::WritingIsPresent),
        "writing-is-present",
        480,
    ),
    (Mutation::Core(Core::FetchedIsOwn), "fetched-is-own", 300),
    (
        Mutation::Core(Core::RefutedIsCertain),
        "refuted-is-certain",
        300,
    ),
    (
        Mutation::Core(Core::StaleAcknowledgement),
        "stale-acknowledgement",
        300,
    ),
    (
        Mutation::Core(Core::NameIsNoDenial),
        "name-is-no-denial",
        300,
    ),
    (Mutation::Core(Core::NoViewProbe), "no-view-probe", 300),
    (
        Mutation::Core(Core::PeerNeverChanges),
        "peer-never-changes",
        60,
    ),
    (Mutation::Core(Core::PurgeAtOnce), "purge-at-once", 60),
    // With `transfer` and chunks of state that were damaged before they were sealed.
    (Mutation::Core(Core::DigestUnchecked), "digest-unchecked", 8),
    // Fixed bugs that their seeds no longer reproduce. Each was tried in the profile that found it.
    (
        Mutation::Core(Core::AppliedUnnamed),
        "applied-unnamed",
        1_200,
    ),
    (Mutation::Core(Core::ElectUnserved), "elect-unserved", 2_400),
    (
        Mutation::Core(Core::EmptyFolderClaimsView),
        "empty-folder-claims-view",
        1_200,
    ),
];

/// Names of bugs whose rules are gone. They are still accepted, and change nothing.
#[allow(deprecated)]
pub(super) const RETIRED: &[(Mutation, &str)] = &[
    (Mutation::Core(Core::FloorUnjudged), "floor-unjudged"),
    (Mutation::Core(Core::BarePrimaryMints), "bare-primary-mints"),
    (Mutation::Core(Core::LookNotFollowed), "look-not-followed"),
    (Mutation::Core(Core::LatecomerUntold), "latecomer-untold"),
    (
        Mutation::Core(Core::PurgePlaceForgotten),
        "purge-place-forgotten",
    ),
    (Mutation::Core(Core::EmptyStateAgain), "empty-state-again"),
];
