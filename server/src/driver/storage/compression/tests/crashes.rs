//! Runs random ops on a plain disk and through the layer, with jobs at random points, and compares
//! the two: the results, the content, and what a crash after any step leaves.

use std::collections::BTreeSet;
use std::ops::Range;

use biplane_journal::{Disk as _, DiskOp, Fate, MemoryDisk, Unsynced, UnsyncedKind};
use biplane_vsr::Prng;

use super::super::{Gain, Outcome, names};
use super::model::{FRAME, Model};
use super::script::{Content, PARENT, Script, content, folder, run_on, submit};
use crate::driver::storage::file_disk::FileView;

/// With more unsynced changes the script syncs, since each doubles the states after a crash.
const UNSYNCED_MAX: usize = 4;
/// The crashes after each step. The first loses all, the second nothing, and the others are random.
const CRASHES_PER_STEP: u64 = 5;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Crashes {
    None,
    /// After every step, from the failing call on if there is one.
    Checked,
    /// The same, and what each crash leaves is also read from real files.
    OnRealFiles,
}

struct Trial {
    script: Script,
    fates: Prng,
    plain: MemoryDisk,
    model: Model,
    crashes: Crashes,
    compressed: u64,
    /// What has been done, for the message of a failure.
    history: Vec<String>,
}

impl Drop for Trial {
    fn drop(&mut self) {
        if std::thread::panicking() && !self.history.is_empty() {
            println!("{}", self.history.join("\n"));
        }
    }
}

impl Trial {
    fn run(seed: u64, ops: usize, crashes: Crashes, failing_call: Option<u64>) -> Self {
        let mut trial = Self {
            script: Script::new(seed, FRAME),
            fates: Prng::new(seed),
            plain: MemoryDisk::new(),
            model: Model::on(MemoryDisk::new()),
            crashes,
            compressed: 0,
            history: vec![format!("seed {seed}, failing call {failing_call:?}")],
        };
        let mut device = trial.model.device.borrow_mut();
        device.failing_call = failing_call;
        device.steps = (crashes != Crashes::None).then(Vec::new);
        drop(device);
        for _ in 0..ops {
            trial.random_op();
            while trial.script.below(5) < 3 {
                trial.job();
            }
        }
        trial.history.clear();
        trial
    }

    fn will_fail(&self) -> bool {
        self.model.device.borrow().failing_call.is_some()
    }

    fn note(&mut self, action: &str) {
        let call = self.model.device.borrow().calls + 1;
        self.history
            .push(format!("call {call}: {action}").replace(PARENT, ""));
    }

    fn random_op(&mut self) {
        let op = self.script.op(&self.plain);
        self.execute(&op);
        let unsynced = self.plain.unsynced();
        // The model would apply an unsynced rename between folders after later, synced changes of
        // its names. No file system does that.
        let leaves_folder =
            matches!(&op, DiskOp::Rename { from, to } if from.parent() != to.parent());
        if self.crashes != Crashes::None && (leaves_folder || unsynced.len() > UNSYNCED_MAX) {
            for (path, bytes) in content(&self.plain) {
                self.execute(&match bytes {
                    Some(_) => DiskOp::Sync { path },
                    None => DiskOp::SyncDir { path },
                });
            }
            let path = folder(0).parent().unwrap();
            self.execute(&DiskOp::SyncDir { path });
        }
    }

    /// Executes `op` on both disks. As a plane would, it repeats an op that has failed.
    fn execute(&mut self, op: &DiskOp) {
        self.note(&match op {
            DiskOp::Rename { from, to } => format!("Rename {from} {to}"),
            _ => format!("{:?} {}", op.verb(), op.path()),
        });
        let before = self.plain.clone();
        let expected = run_on(&mut self.plain, op);
        let will_fail = self.will_fail();
        let mut result = self.model.run(op);
        let mut attempts = vec![op];
        if will_fail && !self.will_fail() && result.is_err() {
            result = self.model.run(op);
            attempts.push(op);
        }
        assert_eq!(result, expected, "{op:?}");
        self.compare(before, &attempts);
    }

    /// Runs a job, which other ops may interrupt.
    fn job(&mut self) {
        let (path, model) = (self.script.segment(), self.model.clone());
        self.note(&format!("job {path}"));
        let (will_fail, mut files) = (self.will_fail(), model.clone());
        let mut proceed = |_| {
            self.compare(self.plain.clone(), &[]);
            if self.script.below(6) == 0 {
                self.random_op();
            }
            self.script.below(30) > 0
        };
        match model
            .layer
            .compress(&mut files, &path, Gain::Any, &mut proceed)
        {
            Ok(Outcome::Compressed { .. }) => self.compressed += 1,
            Ok(_) => {}
            Err(error) => assert!(will_fail && !self.will_fail(), "{error}"),
        }
        self.compare(self.plain.clone(), &[]);
    }

    /// Compares the disks after the `attempts` of an op, which found the plain one as `before`.
    /// An attempt that fails may have taken effect, as on a plain disk whose last sync fails.
    fn compare(&mut self, before: MemoryDisk, attempts: &[&DiskOp]) {
        let steps = (self.model.device.borrow_mut().steps.as_mut()).map(std::mem::take);
        // The run without a failure checks all that comes before it.
        if self.will_fail() || attempts.is_empty() && steps.as_ref().is_some_and(Vec::is_empty) {
            return;
        }
        let expected = content(&self.plain);
        assert_eq!(visible(&Model::on(self.model.disk())), expected);
        let Some(steps) = steps else {
            // This also reads through the cache of patches that the ops have filled.
            return assert_eq!(content(&self.model), expected);
        };
        let after = states_after_crash(&self.plain);
        self.check_crashes(&self.model.disk(), &after);
        let mut during = states_after_crash(&before);
        let mut disk = before;
        for op in attempts {
            submit(&mut disk, op);
            while disk.step() {
                during.extend(states_after_crash(&disk));
            }
            assert!(disk.poll().is_some());
        }
        for step in &steps {
            self.check_crashes(step, &during);
        }
    }

    fn check_crashes(&mut self, disk: &MemoryDisk, possible: &BTreeSet<Content>) {
        let is_synced = disk.unsynced().is_empty();
        for turn in 0..if is_synced { 1 } else { CRASHES_PER_STEP } {
            let mut crashed = disk.clone();
            crashed.crash(&mut |change| match turn {
                0 => Fate::Lose,
                1 => Fate::Keep,
                _ => random_fate(&mut self.fates, change),
            });
            let restarted = Model::on(crashed);
            let found = visible(&restarted);
            assert!(
                is_possible(&found, possible),
                "a crash leaves {:?}, and not one of {:#?}",
                lengths(&content(&restarted.disk())),
                BTreeSet::from_iter(possible.iter().map(lengths))
            );
            if self.crashes == Crashes::OnRealFiles {
                check_real_files(&restarted);
            }
            if turn <= 1 {
                check_leftovers_go(&restarted, &found);
            }
        }
    }
}

fn lengths(content: &Content) -> String {
    let files = content.iter().map(|(path, bytes)| {
        let len = bytes.as_ref().map(Vec::len);
        format!("{path}: {len:?}; ").replace(PARENT, "")
    });
    files.collect()
}

fn random_fate(random: &mut Prng, change: &Unsynced) -> Fate {
    match random.next_u64() % 3 {
        0 => Fate::Lose,
        1 if change.kind == UnsyncedKind::Data => {
            let start = random.up_to(change.sectors);
            let keep = start..start + random.up_to(change.sectors - start);
            Fate::Torn { keep }
        }
        _ => Fate::Keep,
    }
}

/// The content without the compressed forms that the layer has quarantined. It does that when a
/// crash or a failure has left one beside the plain file that replaces it.
fn visible(model: &Model) -> Content {
    let mut content = content(model);
    content.retain(|path, _| !path.name().contains(".zst."));
    content
}

fn check_real_files(model: &Model) {
    let root = tempfile::tempdir().unwrap();
    for (path, bytes) in content(&model.disk()) {
        let real = root.path().join(path.as_str());
        match bytes {
            Some(bytes) => std::fs::write(real, bytes).unwrap(),
            None => std::fs::create_dir_all(real).unwrap(),
        }
    }
    assert_eq!(content(&FileView::of(root.path())), content(model));
}

fn check_leftovers_go(model: &Model, expected: &Content) {
    (0..2).for_each(|number| model.remove_leftovers(&folder(number)));
    assert_eq!(visible(model), *expected);
    let stored = content(&model.disk());
    for path in stored.keys() {
        assert!(names::owner_of_temporary(path.name()).is_none(), "{path}");
        assert!(
            !stored.contains_key(&names::compressed(path).unwrap()),
            "{path}"
        );
    }
}

/// Returns what a crash leaves of a plain disk, for each subset of its unsynced changes.
fn states_after_crash(disk: &MemoryDisk) -> BTreeSet<Content> {
    let ids = Vec::from_iter(disk.unsynced().iter().map(|change| change.id));
    let state = |kept: u64| {
        let mut crashed = disk.clone();
        crashed.crash(&mut |change| {
            let position = ids.iter().position(|id| *id == change.id).unwrap();
            [Fate::Lose, Fate::Keep][(kept >> position & 1) as usize].clone()
        });
        content(&crashed)
    };
    (0..1 << ids.len()).map(state).collect()
}

/// Whether `found` is one of `states`, or lies between those with its names, as after a torn write.
fn is_possible(found: &Content, states: &BTreeSet<Content>) -> bool {
    let alike = Vec::from_iter(states.iter().filter(|state| state.keys().eq(found.keys())));
    let is_between = |(path, bytes): (_, &Option<Vec<u8>>)| {
        let Some(bytes) = bytes else { return true };
        let versions = Vec::from_iter(alike.iter().filter_map(|state| state[path].as_ref()));
        let has_byte = |(at, byte): (usize, &u8)| {
            (versions.iter()).any(|version| version.get(at).unwrap_or(&0) == byte)
        };
        versions.iter().any(|version| version.len() <= bytes.len())
            && versions.iter().any(|version| version.len() >= bytes.len())
            && bytes.iter().enumerate().all(has_byte)
    };
    states.contains(found) || !alike.is_empty() && found.iter().all(is_between)
}

fn same_results(seeds: Range<u64>, ops: usize, crashes: Crashes) {
    let runs = seeds
        .clone()
        .map(|seed| Trial::run(seed, ops, crashes, None));
    let compressed: u64 = runs.map(|trial| trial.compressed).sum();
    assert!(compressed > seeds.end - seeds.start, "{compressed} jobs");
}

fn any_call_may_fail(seeds: Range<u64>, ops: usize) {
    for seed in seeds {
        let trial = Trial::run(seed, ops, Crashes::Checked, None);
        for call in 1..=trial.model.device.borrow().calls {
            assert!(!Trial::run(seed, ops, Crashes::Checked, Some(call)).will_fail());
        }
    }
}

#[test]
fn any_ops_give_the_same_results_as_on_a_plain_disk() {
    same_results(0..10, 150, Crashes::None);
}

#[test]
fn a_crash_after_any_step_leaves_what_a_plain_disk_could() {
    same_results(0..5, 40, Crashes::Checked);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn so_do_crashes_in_more_runs() {
    same_results(5..7, 60, Crashes::OnRealFiles);
    same_results(10..20, 60, Crashes::Checked);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn so_do_crashes_after_a_failure_of_any_file_call() {
    any_call_may_fail(0..1, 20);
}

#[test]
#[ignore = "slow: scripts/test-long sweeps"]
fn so_do_crashes_and_failures_with_many_seeds() {
    same_results(7..10, 60, Crashes::OnRealFiles);
    same_results(20..600, 60, Crashes::Checked);
    any_call_may_fail(1..22, 20);
}
