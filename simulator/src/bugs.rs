//! The deliberate bugs by name, and how a run switches one on.

use biplane_vsr::mutation::{self, Bug, COMPILED_IN};

use crate::boundary_bugs::Mutation;
use crate::options::{Options, Profile};

mod regressions;
mod table;

pub use regressions::MENDED;
pub use table::{MUTATIONS, NEEDED, SURVIVORS};

/// How a [`Mutation`] is expected to be found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expectation {
    /// The bug.
    pub mutation: Mutation,
    /// Name on the command line.
    pub name: &'static str,
    /// The numbers of the oracles of which one must report a violation. `panic` stands for a failed
    /// assertion in a core.
    pub found_by: &'static [&'static str],
    /// The profile of the runs that must find it.
    pub profile: Profile,
    /// The settings of those runs.
    pub settings: &'static [&'static str],
    /// The number of seeds within which it must be found.
    pub seeds: u64,
    /// A seed that once showed the bug, if it is too rare to search for. A scripted scenario tests
    /// such a bug.
    pub witness: Option<u64>,
}

/// Every bug that must be found: [`MUTATIONS`], then [`MENDED`].
pub fn expectations() -> impl Iterator<Item = &'static Expectation> {
    MUTATIONS.iter().chain(MENDED)
}

/// The rule of the cores that a run switches off.
fn bug_of(options: &Options) -> Option<Bug> {
    match options.mutation? {
        Mutation::Core(bug) => Some(bug),
        _ => None,
    }
}

/// Switches on the deliberate bug of a run for this thread, and any other off.
pub(crate) fn switch_on(options: &Options) {
    mutation::activate(bug_of(options));
}

/// Refuses a run whose bug this build lacks: it would pass, and prove nothing.
pub(crate) fn check_compiled_in(options: &Options) -> Result<(), String> {
    if bug_of(options).is_some() && !COMPILED_IN {
        let text = "this simulator was built together with the server binary, which keeps \
                    deliberate bugs out; use `cargo run --release -p biplane-simulator -- ...`";
        return Err(text.to_owned());
    }
    Ok(())
}

impl Mutation {
    /// The mutation of a name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        let known = expectations().map(|known| (known.mutation, known.name));
        let survivors = SURVIVORS
            .iter()
            .map(|&(mutation, known, _)| (mutation, known));
        let mut all = known.chain(survivors);
        Some(all.find(|(_, known)| *known == name)?.0)
    }
}
