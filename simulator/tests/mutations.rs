//! Every deliberate bug is found by the oracle that should find it, within its budget of seeds,
//! or has a scripted scenario.
//!
//! Those that need many seeds or long runs wait for `scripts/test-long bugs`, which sets
//! `SIMULATOR_MUTATIONS=all`. `simulate --mutations all --runs 5` measures them.

use biplane_simulator::Profile;
use biplane_simulator::mutations::measure::{objection, search};
use biplane_simulator::mutations::{
    Bug, Expectation, MUTATIONS, Mutation, NEEDED, SURVIVORS, expectations,
};

/// A larger budget is for the long run.
const QUICK_SEEDS: u64 = 20;

fn is_all() -> bool {
    std::env::var("SIMULATOR_MUTATIONS").is_ok_and(|value| value == "all")
}

/// Whether a bug is looked for with every change: its runs are short and few, and any seeds do.
fn is_quick(expected: &Expectation) -> bool {
    let short = matches!(expected.profile, Profile::Lite | Profile::Net);
    // Those of protocol 0.12 have no scenario, and are mostly found early in their budgets.
    let is_v12 = expected.settings.iter().any(|it| it.starts_with("v12="));
    short && (expected.seeds <= QUICK_SEEDS || is_v12)
}

fn known(name: &str) -> &'static Expectation {
    let found = MUTATIONS.iter().find(|it| it.name == name);
    found.unwrap_or_else(|| panic!("{name} is in the table"))
}

/// The search is divided into tests, so that the pool can spread it over the cores.
macro_rules! parts {
    ($($name:ident = $part:literal),*) => {
        const PARTS: usize = [$($part),*].len();
        $(
            #[test]
            #[ignore = "slow: scripts/test-thorough"]
            fn $name() {
                super::find_each($part, PARTS);
            }
        )*
    };
}

mod each_mutation_is_found_by_its_oracle {
    parts!(a = 0, b = 1, c = 2, d = 3, e = 4, f = 5, g = 6, h = 7);
}

fn find_each(part: usize, parts: usize) {
    let due = expectations().filter(|it| it.witness.is_none() && (is_all() || is_quick(it)));
    let mut missed = Vec::new();
    for expected in due.skip(part).step_by(parts) {
        let found = search(expected, 1, expected.seeds, &[]).expect("settings that fit");
        let Some(seeds) = found.seeds else {
            let name = expected.name;
            missed.push(format!("{name} survives; others: {:?}", found.others));
            continue;
        };
        println!("{} after {seeds} seeds by {}", expected.name, found.by);
        // The bug is what was found, not the seed.
        let settings: Vec<String> = expected
            .settings
            .iter()
            .map(|it| (*it).to_owned())
            .collect();
        let seed = seeds;
        let sound = biplane_simulator::run(seed, expected.profile, &settings, false);
        let sound = sound.expect("settings that fit");
        if let Some(by) = objection(&sound) {
            missed.push(format!(
                "{by} objects to seed {seed} without {}",
                expected.name
            ));
        }
    }
    assert!(missed.is_empty(), "{}", missed.join("\n"));
}

/// An oracle that no bug needs is redundant or untested: for each there is a run in which only
/// that oracle finds a bug.
#[test]
#[ignore = "slow: scripts/test-thorough"]
fn each_oracle_is_needed_by_a_mutation() {
    let mut missed = Vec::new();
    for &(oracle, name) in NEEDED {
        if no_run_needs(oracle, known(name)) {
            missed.push(format!("no run with {name} needs {oracle}"));
        }
    }
    assert!(missed.is_empty(), "{}", missed.join("\n"));
}

/// Whether the bug is searched for in this tier, and no run finds it by `oracle` alone.
fn no_run_needs(oracle: &str, expected: &Expectation) -> bool {
    let by_any = Expectation {
        found_by: &EVERYONE,
        ..*expected
    };
    let is_found = |wanted: &Expectation, seed, settings: &[String]| {
        let found = search(wanted, seed, 1, settings).expect("settings that fit");
        found.seeds.is_some()
    };
    let silent = [format!("silent={oracle}")];
    let needs_it = |seed| is_found(expected, seed, &[]) && !is_found(&by_any, seed, &silent);
    (is_all() || is_quick(expected)) && !(1..=expected.seeds).any(needs_it)
}

/// Whoever may object to a run.
const EVERYONE: [&str; 24] = [
    "O1", "O2", "O3", "O4", "O5", "O6", "O7", "O8", "O9", "O10", "O11", "O12", "O13", "O14", "O15",
    "O16", "O17", "O18", "O20", "O21", "O22", "O23", "O31", "panic",
];

#[test]
fn the_table_has_each_bug_once_and_enough_of_them() {
    let mut names: Vec<_> = expectations().map(|it| it.name).collect();
    names.extend(SURVIVORS.iter().map(|it| it.1));
    let count = names.len();
    names.sort_unstable();
    names.dedup();
    assert_eq!(names.len(), count);
    assert!(MUTATIONS.len() >= 27, "{}", MUTATIONS.len());
    for expected in expectations() {
        let found_by = expected.found_by;
        let is_oracle = |name: &str| (1..=32).any(|number| name == format!("O{number}"));
        assert!(
            found_by.iter().all(|it| is_oracle(it) || *it == "panic"),
            "{}",
            expected.name
        );
        assert_eq!(Mutation::from_name(expected.name), Some(expected.mutation));
    }
    assert!(
        Mutation::from_name("view-before-record") == Some(Mutation::Core(Bug::ViewBeforeRecord))
    );
}

/// The integration tests of all crates as one text, without white space.
fn scenarios() -> String {
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let list =
        |folder: std::path::PathBuf| std::fs::read_dir(folder).into_iter().flatten().flatten();
    let mut unread = Vec::from_iter(list(root).map(|folder| folder.path().join("tests")));
    let mut text = String::new();
    while let Some(path) = unread.pop() {
        text += &std::fs::read_to_string(&path).unwrap_or_default();
        unread.extend(list(path).map(|entry| entry.path()));
    }
    text.split_whitespace().collect()
}

#[test]
fn each_bug_has_a_seed_budget_or_a_scenario() {
    // Otherwise the scenarios run without their bugs.
    const { assert!(biplane_vsr::mutation::COMPILED_IN || !cfg!(debug_assertions)) };
    let scenarios = scenarios();
    let declared = include_str!("../../vsr/src/mutation.rs");
    let (_, variants) = declared.split_once("\npub enum Bug {").expect("the list");
    let (variants, _) = variants.split_once("\n}").expect("its end");
    let lines = variants.lines().map(str::trim);
    let lines = lines.filter(|line| !line.starts_with("//"));
    let names: Vec<_> = lines.filter_map(|line| line.strip_suffix(',')).collect();
    assert!(names.len() > 54, "{names:?}");
    for name in names {
        let has_budget = expectations().any(|it| {
            it.witness.is_none() && format!("{:?}", it.mutation) == format!("Core({name})")
        });
        let has_scenario = scenarios.contains(&format!("Bug::{name}.assert_caught_by("))
            || scenarios.contains(&format!("assert_caught(Bug::{name},"))
            || scenarios.contains(&format!("assert_caught_with(Bug::{name},"));
        assert!(has_budget || has_scenario, "{name} has neither");
    }
}

#[test]
fn no_manifest_but_ours_turns_bugs_on() {
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).parent();
    let root = root.expect("a workspace");
    for entry in std::fs::read_dir(root).expect("the workspace") {
        let manifest = entry.expect("an entry").path().join("Cargo.toml");
        let Ok(text) = std::fs::read_to_string(&manifest) else {
            continue;
        };
        let is_ours = manifest
            .parent()
            .is_some_and(|it| it.ends_with("simulator"));
        let turns_on = text.contains("features = [\"mutation\"]");
        assert_eq!(turns_on, is_ours, "{}", manifest.display());
    }
}
