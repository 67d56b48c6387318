//! Every file of a data folder with every kind of damage, after a kill, a power cut and a stop.
//!
//! A start, `biplane verify` and `biplane restore` must each have all synced data, or say what is
//! missing. No file is named here: the cases come from the folders that a [`Scene`] leaves.
//!
//! `BIPLANE_DAMAGE_CASE=TEXT` runs only the cases with that text in their name, and prints logs.

mod catching_up;
mod client;
mod commands;
mod commits;
mod contents;
mod failing_ops;
mod harm;
mod log;
mod lost_batches;
mod restores;
mod scene;
mod start;

use std::collections::BTreeSet;

use biplane_server_core::file_kinds::FileKind;

use self::harm::{Case, Harm};
use self::scene::{Batches, Ending, Scene};
use crate::sample::test_seed;

/// The nodes whose folders are damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victims {
    SingleNode,
    OneOfThree,
    AllThree,
}

/// How much of the product a test runs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Extent {
    /// One file of each kind in each directory, with the harms that the seed chooses.
    Sample,
    Whole,
}

fn check(
    (seed, batches): (u64, Batches),
    victims: Victims,
    ending: Ending,
    extent: Extent,
) -> Vec<String> {
    let nodes = if victims == Victims::SingleNode { 1 } else { 3 };
    let scene = Scene::play(seed, nodes, batches, ending);
    let filter = std::env::var("BIPLANE_DAMAGE_CASE").ok();
    let mut problems = Vec::new();
    let mut sampled = BTreeSet::new();
    // A file has five or six harms in the sample, so nearly every file keeps a case.
    let step = match victims {
        Victims::SingleNode => 5,
        Victims::OneOfThree => 4,
        Victims::AllThree => 7,
    };
    let mut turn = test_seed() + ending as u64;
    let mut count = 0;
    for (index, case) in Case::all(&scene.folders[0]).into_iter().enumerate() {
        let name = format!("seed {seed}, {batches:?}, {victims:?}, {ending:?}: {case}");
        let kind = FileKind::of(&case.path).map(|kind| kind.pattern);
        if kind.is_none() && case.harm.hits_a_file() {
            problems.push(format!("{name}: the table of file kinds lacks this file"));
        }
        // Files whose names differ only in numbers, such as segments, are alike.
        let (directory, file) = case.path.rsplit_once('/').unwrap_or(("", &case.path));
        let file = file.replace(|it: char| it.is_ascii_digit(), "");
        let is_first = sampled.insert((directory.to_owned(), file, case.harm));
        // The last segment is the active one, whose end a single node records in another way.
        let segments = scene.folders[0].keys().filter(|it| it.ends_with(".log"));
        let is_active = segments.filter(|it| it.starts_with(directory)).max() == Some(&case.path);
        let is_first = is_first || is_active && victims == Victims::SingleNode;
        let is_sampled = is_first && case.harm.is_in_sample();
        // Placed batches change only what the files of their own partition mean.
        let is_affected = batches == Batches::Logged || case.path.contains("/topics/1/");
        if extent == Extent::Sample && !(is_sampled && is_affected)
            || victims != Victims::AllThree && case.harm == Harm::FlipApart
            || victims != Victims::SingleNode && case.harm == Harm::EraseEnd
            || filter.as_ref().is_some_and(|text| !name.contains(text))
        {
            continue;
        }
        turn += 1;
        let is_due = turn.is_multiple_of(step) || case.harm == Harm::Nothing || filter.is_some();
        if extent == Extent::Sample && !is_due {
            continue;
        }
        count += 1;
        // The victim changes from case to case, so that primaries and backups are hit.
        let victim = index % usize::from(nodes);
        let mut folders = scene.folders.clone();
        for (node, folder) in folders.iter_mut().enumerate() {
            if victims == Victims::AllThree || node == victim {
                case.apply(&scene.folders[0], folder, node);
            }
        }
        let may_lose = victims != Victims::OneOfThree;
        let mut found = start::judge(&scene, &case, &folders, may_lose, filter.is_some());
        // The commands read one folder, so damage to the other two would only repeat their cases.
        if victims != Victims::AllThree {
            found.extend(commands::judge(&scene, &case, &folders[victim]));
        }
        problems.extend(found.iter().map(|problem| format!("{name}: {problem}")));
    }
    println!("seed {seed}, {batches:?}, {victims:?}, {ending:?}: {count} cases");
    problems.iter().for_each(|problem| println!("{problem}"));
    problems
}

fn expect_none(problems: &[String]) {
    let count = problems.len();
    assert!(count == 0, "{count} problems:\n{}", problems.join("\n"));
}

fn sample(victims: Victims, endings: &[Ending]) {
    let check = |ending: &Ending| check((1, Batches::Logged), victims, *ending, Extent::Sample);
    expect_none(&Vec::from_iter(endings.iter().flat_map(check)));
}

fn whole(victims: Victims) {
    let mut scenes = vec![(1, Batches::Logged), (2, Batches::Logged)];
    if victims != Victims::SingleNode {
        scenes.extend([(1, Batches::Placed), (2, Batches::Placed)]);
    }
    let check = |scene| Ending::ALL.map(|ending| check(scene, victims, ending, Extent::Whole));
    expect_none(&Vec::from_iter(
        scenes.into_iter().flat_map(check).flatten(),
    ));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_single_node_reports_what_any_damaged_file_takes() {
    sample(Victims::SingleNode, &Ending::ALL);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn any_damaged_file_on_one_node_of_three_takes_nothing() {
    sample(Victims::OneOfThree, &[Ending::Kill, Ending::Stop]);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_cluster_reports_what_any_file_takes_that_is_damaged_on_all_nodes() {
    sample(Victims::AllThree, &[Ending::PowerCut]);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn damage_beside_placed_batches_takes_nothing_or_is_reported() {
    let check = |victims| {
        check(
            (2, Batches::Placed),
            victims,
            Ending::PowerCut,
            Extent::Sample,
        )
    };
    expect_none(&[Victims::OneOfThree, Victims::AllThree].map(check).concat());
}

#[test]
#[ignore = "slow: scripts/test-long sweeps"]
fn all_damage_on_a_single_node() {
    whole(Victims::SingleNode);
}

#[test]
#[ignore = "slow: scripts/test-long sweeps"]
fn all_damage_on_one_node_of_three() {
    whole(Victims::OneOfThree);
}

#[test]
#[ignore = "slow: scripts/test-long sweeps"]
fn all_damage_on_all_three_nodes() {
    whole(Victims::AllThree);
}
