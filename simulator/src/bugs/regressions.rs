//! Fixed bugs that the simulator once found, as mutations that revert the fix.
//!
//! They take thousands of seeds to find, so each is covered by a scripted scenario in the tests of
//! its crate. The seed here once showed the bug; any change of the traces may end that.

use super::{Bug, Expectation, Mutation};
use crate::options::Profile;

const fn regression(
    rule: Bug,
    name: &'static str,
    found_by: &'static [&'static str],
    profile: Profile,
    seed: u64,
) -> Expectation {
    Expectation {
        mutation: Mutation::Core(rule),
        name,
        found_by,
        profile,
        settings: &[],
        seeds: 1,
        witness: Some(seed),
    }
}

/// A peer needs many requests until it has an offer.
const SLOW_HASHING: &[&str] = &["knobs=chunks+reads+buffers"];

/// Each reverts the fix of a real bug; `docs/protocol/rules.md` has the rules.
pub const MENDED: &[Expectation] = &[
    regression(
        Bug::StaleStartViewAdopted,
        "overtaken-is-adopted",
        &["O11"],
        Profile::Correlated,
        32_000_070,
    ),
    regression(
        Bug::LogViewWithoutHead,
        "headless-claims-view",
        &["O17"],
        Profile::Lite,
        50_036_204,
    ),
    regression(
        Bug::LaterCommitRecorded,
        "later-commit-recorded",
        &["O1"],
        Profile::Lite,
        50_077_108,
    ),
    regression(
        Bug::IdentityFromStaleRecord,
        "stale-record-names",
        &["O1"],
        Profile::Purge,
        91_060_060,
    ),
    Expectation {
        settings: SLOW_HASHING,
        ..regression(
            Bug::AbsentPeerAsked,
            "absent-peer-asked",
            &["O17"],
            Profile::Correlated,
            95_000_049,
        )
    },
    regression(
        Bug::PurgeAfterInstall,
        "purge-after-install",
        &["O14"],
        Profile::Purge,
        60_400_014,
    ),
    regression(
        Bug::HighViewProbeHandled,
        "far-question-heard",
        &["O11"],
        Profile::Churn,
        19_000_134,
    ),
    regression(
        Bug::HighViewWaitEndsEarly,
        "wait-ends-near",
        &["O17"],
        Profile::Transfer,
        73_120_033,
    ),
    regression(
        Bug::LaggingPeerAskedAgain,
        "laggard-asked-again",
        &["O14"],
        Profile::Purge,
        91_060_016,
    ),
    Expectation {
        settings: SLOW_HASHING,
        ..regression(
            Bug::SilentPeerAsked,
            "silent-peer-asked",
            &["O17"],
            Profile::Correlated,
            95_000_049,
        )
    },
];
