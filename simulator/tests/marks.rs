//! Coverage marks count rare events. Over a small sweep of the profiles, each must reach its
//! minimum count (its floor). A mark that is never reached means an untested rule, or a fault that
//! has no effect.
//!
//! `SIMULATOR_MARKS=n` runs n times as many seeds, with floors n times as high.

use biplane_simulator::Profile;
use biplane_simulator::coverage::Counters;

use crate::sample::{extent, sample};
use crate::stage::lost_files;
use crate::sweep::Sweep;

/// Seeds of a profile, with settings that make more happen in less time.
struct Part {
    profile: Profile,
    settings: &'static [&'static str],
    seeds: u64,
}

const PARTS: &[Part] = &[
    Part {
        profile: Profile::Lite,
        settings: &[],
        seeds: 12,
    },
    Part {
        profile: Profile::Decay,
        settings: &[],
        seeds: 4,
    },
    Part {
        profile: Profile::Crash,
        settings: &["replicas=3", "groups=true", "twins=true"],
        seeds: 4,
    },
    Part {
        profile: Profile::Disk,
        settings: &["replicas=3"],
        seeds: 3,
    },
    Part {
        profile: Profile::Transfer,
        settings: &[
            "replicas=3",
            "groups=true",
            "users=true",
            "clients=8",
            "think=5",
            "requests=1500",
            "wipe=4000",
        ],
        seeds: 2,
    },
    // Enough metadata for snapshots, which then go bad.
    Part {
        profile: Profile::Disk,
        settings: &[
            "replicas=3",
            "tiny=true",
            "groups=true",
            "users=true",
            "clients=8",
            "think=5",
            "requests=1500",
            "rot=100",
        ],
        seeds: 2,
    },
    Part {
        profile: Profile::Correlated,
        settings: &["replicas=3", "crash=1500", "stop=2000", "depth=1"],
        seeds: 4,
    },
    Part {
        profile: Profile::Purge,
        settings: &["replicas=3", "groups=true"],
        seeds: 2,
    },
    Part {
        profile: Profile::Crash,
        settings: &[
            "replicas=3",
            "datagram=false",
            "halfopen=400",
            "swizzle=800",
            "flap=2000",
            "cutoff=500",
            "slownode=800",
        ],
        seeds: 4,
    },
    Part {
        profile: Profile::Disk,
        settings: &["replicas=3", "full=1000", "misdirect=200"],
        seeds: 4,
    },
    Part {
        profile: Profile::Phantom,
        settings: &["replicas=3"],
        seeds: 3,
    },
    Part {
        profile: Profile::Crash,
        settings: &[
            "replicas=3",
            "knobs=buffers+timeouts+chunks+ranges+reads+ahead",
        ],
        seeds: 2,
    },
    Part {
        profile: Profile::Crash,
        settings: &[
            "replicas=3",
            "recovery=true",
            "operator=true",
            "batches=true",
        ],
        seeds: 6,
    },
    Part {
        profile: Profile::Disk,
        settings: &["replicas=3", "recovery=true", "rot=200"],
        seeds: 2,
    },
    Part {
        profile: Profile::Calm,
        settings: &[
            "replicas=3",
            "recovery=true",
            "operator=true",
            "crash=30000",
            "requests=1500",
        ],
        seeds: 3,
    },
    Part {
        profile: Profile::Net,
        settings: &[
            "replicas=3",
            "budget=32",
            "clients=8",
            "think=5",
            "cipher=true",
            "tools=true",
            "mishaps=true",
            "shards=3",
        ],
        seeds: 3,
    },
    Part {
        profile: Profile::Calm,
        settings: &["replicas=1", "clients=1", "think=1", "requests=3000"],
        seeds: 1,
    },
    Part {
        profile: Profile::Purge,
        settings: &[
            "replicas=1",
            "v12=4",
            "groups=true",
            "linkfaults=30000",
            "crash=1500",
            "absence=100",
            "safety=10",
            "think=20",
        ],
        seeds: 4,
    },
    Part {
        profile: Profile::Net,
        settings: &[
            "replicas=3",
            "v12=4",
            "groups=true",
            "crash=4000",
            "safety=12",
            "spread=true",
            "vouch=true",
        ],
        seeds: 3,
    },
];

/// What must have happened at least so often.
const FLOORS: &[(&str, u64)] = &[
    ("view changes begun", 20),
    ("views started with uncommitted ops", 2),
    ("primaries deposed with work in flight", 1),
    ("suffixes truncated", 1),
    ("suffixes cut by a nack quorum", 1),
    ("replicas readmitted", 10),
    ("all nodes down at once", 1),
    ("views that lost committed ops", 1),
    ("stops of several nodes", 2),
    ("stops before partitions open", 1),
    ("crashes aimed at a stop", 1),
    ("crashes aimed at a start", 1),
    ("crashes aimed at an install", 1),
    ("outages at rest", 3),
    ("slips on all nodes", 1),
    ("removals judged", 20),
    ("batches placed", 100),
    ("disks restored from copies", 2),
    ("sends that came twice", 20),
    ("sent: RepairPrepare", 20),
    ("sent: RangeEvicted", 1),
    ("transfers installed: metadata", 1),
    ("transfers installed: partition", 1),
    ("disk changes torn", 5),
    ("disk sectors damaged", 1),
    ("disk reads of damaged sectors", 1),
    ("damaged: logs", 10),
    ("damaged: witnesses", 5),
    ("damaged: snapshots", 1),
    ("damaged: segments", 5),
    ("damaged: offset files", 1),
    ("damaged: indexes and summaries", 5),
    ("damaged: state files", 1),
    ("damaged: settings", 1),
    ("disk errors", 1),
    ("nodes that held ops", 10),
    ("tail files removed", 10),
    ("sessions fenced", 1),
    ("sessions evicted", 1),
    ("consumers joined", 5),
    ("revocations completed", 1),
    ("committed: purges", 1),
    ("connections broken", 5),
    ("handshakes", 50),
    ("frames read in pieces", 1_000),
    ("frames lost", 5),
    ("frames corrupted", 1),
    ("frames replayed", 1),
    ("cores smaller than the cluster", 1),
    ("fault: halfopen", 20),
    ("frames into half-open connections", 50),
    ("fault: swizzle", 10),
    ("frames delayed by a swizzle", 50),
    ("fault: flap", 4),
    ("frames cut by flapping", 20),
    ("fault: cutoff", 20),
    ("requests cut", 5),
    ("answers cut", 5),
    ("fault: slownode", 10),
    ("inputs that waited for a slow node", 100),
    ("ticks that a slow node missed", 5),
    ("fault: full", 10),
    ("disk requests refused for want of room", 20),
    ("fault: misdirect", 5),
    ("disk reads of misdirected writes", 1),
    ("disk reads that were misdirected", 1),
    ("fault: lostwrite", 5),
    ("disk reads of lost writes", 2),
    ("appends repeated", 1),
    ("boots cut short", 5),
    ("redo files salvaged", 2),
    ("operator: rejoin", 1),
    ("operator: force-lead", 1),
    ("operator: accept-damage", 1),
    ("budget: producers slowed", 1),
    ("budget: polls delayed", 1),
    ("reads of a backup", 10),
    ("partitions seen spread", 1),
    ("0.12: binds", 100),
    ("0.12: binds after the end", 5),
    ("0.12: wrong secrets", 3),
    ("0.12: leases run out", 3),
    ("0.12: writes confirmed", 500),
    ("0.12: writes repeated", 50),
    ("0.12: writes abandoned", 10),
    ("0.12: retained writes settled", 3),
    ("0.12: lanes blocked", 3),
    ("0.12: sends older than their link", 10),
    ("0.12: unknown producers", 20),
    ("0.12: batches recognised under a new number", 1),
    ("0.12: old incarnations", 5),
    ("0.12: reads", 200),
    ("0.12: reads of members", 10),
    ("0.12: reads cancelled", 3),
    ("0.12: partitions not owned", 1),
    ("0.12: fetches at a backup", 1),
];

/// The variants of the core's inputs, by the names under which a node counts them.
fn inputs_of_the_core() -> Vec<String> {
    let source = include_str!("../../server/core/src/io.rs");
    let mut names = Vec::new();
    for kind in ["Input", "ClientInput"] {
        let (_, rest) = source
            .split_once(&format!("pub enum {kind} {{"))
            .expect("the enum");
        let (variants, _) = rest.split_once("\n}").expect("its end");
        for line in variants.lines().filter_map(|it| it.strip_prefix("    ")) {
            let name: String = line
                .chars()
                .take_while(char::is_ascii_alphanumeric)
                .collect();
            // Its inner inputs stand for this one.
            if !name.is_empty() && name != "Client" {
                names.push(format!("{kind}::{name}"));
            }
        }
    }
    assert!(names.len() >= 24, "{names:?}");
    names
}

#[test]
#[ignore = "sampled: scripts/test-thorough"]
fn every_input_of_the_core_occurs_and_every_mark_reaches_its_floor() {
    let times = std::env::var("SIMULATOR_MARKS")
        .map_or(1, |text| text.parse().expect("SIMULATOR_MARKS is a number"));
    let mut counters = Counters::default();
    let mut sweep = Sweep::default();
    let runs_of = |part: &'static Part| (1..=part.seeds * times).map(move |seed| (part, seed));
    for (part, seed) in sample(13, PARTS.iter().flat_map(runs_of)) {
        counters.merge(&sweep.run(seed, part.profile, part.settings).counters);
    }
    // A node that has lost a file needs an operator, so a script brings that input about.
    counters.add(lost_files::MARK, lost_files::on_a_single_node());
    let inputs = inputs_of_the_core();
    let inputs = inputs.iter().map(|name| (name.as_str(), 1));
    for (name, floor) in FLOORS.iter().copied().chain(inputs) {
        let count = counters.get(name);
        println!("{count:>8} of {:>5} {name}", floor * times);
        // Only the whole sweep reaches the floors.
        if count < floor * extent(0, times) {
            sweep.fail(format!("{name}: {count} times, {} are due", floor * times));
        }
    }
    sweep.finish();
}
