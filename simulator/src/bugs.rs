//! The deliberate bugs by name, and how a run switches one on.

use biplane_vsr::mutation::{Bug, COMPILED_IN, Mutation as Core};

use crate::boundary_bugs::Mutation;
use crate::options::{Options, Profile};

mod regressions;
mod table;

pub use regressions::MENDED;
pub use table::{BUGS, MUTATIONS, NEEDED, SURVIVORS};

/// How a [`Mutation`] or a [`Bug`] is expected to be found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expectation<M = Mutation> {
    /// The bug.
    pub mutation: M,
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

/// The entry of [`BUGS`] with this name.
#[must_use]
pub fn bug_named(name: &str) -> Option<Bug> {
    Some(BUGS.iter().find(|it| it.name == name)?.mutation)
}

/// The rule of the cores that a run switches off.
fn bug_of(options: &Options) -> Option<Bug> {
    if let Some(Mutation::Core(rule)) = options.mutation {
        return Some(rule.into());
    }
    let mut settings = options.overrides.iter().rev();
    bug_named(settings.find_map(|it| it.strip_prefix("mutation="))?)
}

/// Switches on the deliberate bug of a run for this thread, and any other off.
pub fn switch_on(options: &Options) {
    match bug_of(options) {
        Some(bug) => bug.activate(),
        None => Mutation::switch_cores(None),
    }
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
        let mut all = known.chain(survivors).chain(table::RETIRED.iter().copied());
        Some(all.find(|(_, known)| *known == name)?.0)
    }

    /// Switches on, for this thread, the bug that the mutation needs in the cores, or none.
    pub fn switch_cores(mutation: Option<Self>) {
        biplane_vsr::mutation::activate(match mutation {
            Some(Self::Core(rule)) => Some(rule),
            _ => None,
        });
    }
}
