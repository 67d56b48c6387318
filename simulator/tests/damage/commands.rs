//! Runs the real `biplane verify` and `biplane restore` on a copy of a simulated folder.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use biplane_journal::{ReadBytes, open_snapshot};
use biplane_metadata_plane::snapshot::decode_snapshot;
use biplane_partition_plane::consumer_offsets::{FileValue, decode_file};
use biplane_partition_plane::restore_jump;
use biplane_simulator::play::Entries;
use biplane_wire::{Batch, Verify};

use super::contents::{Contents, topics_of};
use super::harm::{Case, Harm};
use super::scene::{Ending, Scene};

pub(super) const PASSWORD: &str = "root-password";
pub(super) const ROOT_USER: &str = "iggy\n$argon2id$v=19$m=8,t=1,p=1$c2FsdC1vZi10aGUtcm9vdA$\
                         QLQEuCelvNU12pYeU2IFaH/J4bccl90ZeLV0wrz8FO4\n";
const RESTORE: [&str; 4] = ["restore", "copy", "--data=restored", "--jumps=first"];
/// The files that the driver of a real node adds to those of the core.
const DRIVER_FILES: [(&str, &str); 3] = [
    ("biplane.lock", ""),
    ("metadata/root.user", ROOT_USER),
    ("runtime/current_config.toml", ""),
];

/// The partition of the scene's topic with the policy `replicated`.
const REPLICATED: &str = "streams/0/topics/0/partitions/0/";

/// `cargo test --workspace` builds the server beside this test.
pub(super) fn program() -> PathBuf {
    let test = std::env::current_exe().expect("the path of this test");
    // This test is PROFILE/build/PACKAGE/HASH/out/NAME.
    let built = test.ancestors().nth(5).expect("a profile").join("biplane");
    std::env::var_os("BIPLANE_TEST_PROGRAM").map_or(built, PathBuf::from)
}

/// The exit code and all output.
pub(super) fn run(directory: &Path, arguments: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new(program());
    let output = command.args(arguments).current_dir(directory).output();
    let output = output.expect("the server is built: use --workspace, or scripts/test-thorough");
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&text).replace('\n', " ");
    (output.status.code(), text)
}

/// What is wrong with the answers of the two commands.
pub(super) fn judge(scene: &Scene, case: &Case, folder: &Entries) -> Option<String> {
    let directory = temporary_directory();
    let directory = directory.path();
    write(&directory.join("copy"), folder, case);
    let (verified, report) = run(directory, &["verify", "copy"]);
    let (restored, refusal) = run(directory, &RESTORE);
    if !matches!((verified, restored), (Some(0 | 1 | 3), Some(0 | 1))) {
        return Some(format!("a command crashes: {report} {refusal}"));
    }
    if case.harm == Harm::Nothing && (verified, restored) != (Some(0), Some(0)) {
        return Some(format!("a false alarm: {report} {refusal}"));
    }
    if restored != Some(0) {
        return (verified == Some(0)).then(|| format!("verify finds nothing, but {refusal}"));
    }
    let found = read_restored(&directory.join("restored"));
    let may_lack_messages = scene.folders.len() > 1 || scene.ending != Ending::Stop;
    let has_jumped = |topic: &u32| {
        let partition = format!("restored/streams/0/topics/{topic}/partitions/0");
        let active = format!("{partition}/{:020}.log", restore_jump::UNIT);
        directory.join(active).exists()
    };
    if may_lack_messages && !found.topics.keys().all(has_jumped) {
        return Some("the restored folder gives out the offsets of lost messages".to_owned());
    }
    let missing = scene.expected.missing_in(&found);
    let missing = missing.filter(|_| !hits_unrecorded_end(scene, case));
    let problem = scene.expected.surplus_in(&found).or(missing);
    problem.map(|problem| format!("verify exits {verified:?} and restore 0, but {problem}"))
}

/// Runs both commands on an undamaged folder. Returns what the restored one has, or their alarm.
pub(super) fn restore_intact(folder: &Entries) -> Result<Contents, String> {
    let directory = temporary_directory();
    let directory = directory.path();
    write_intact(&directory.join("copy"), folder);
    for command in [&["verify", "copy"][..], &RESTORE] {
        match run(directory, command) {
            (Some(0), _) => {}
            (code, text) => return Err(format!("{} exits {code:?}: {text}", command[0])),
        }
    }
    Ok(read_restored(&directory.join("restored")))
}

pub(super) fn temporary_directory() -> tempfile::TempDir {
    // A restore syncs each of its files, which takes no time in memory.
    let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
    directory.expect("a temporary directory")
}

/// The exception in docs/reference/known-gaps.md: a power cut can take a single node's record of
/// how long the active segment of a `replicated` topic is. A start must still name the file.
fn hits_unrecorded_end(scene: &Scene, case: &Case) -> bool {
    let [folder] = &scene.folders[..] else {
        return false;
    };
    let is_segment = |path: &&String| path.starts_with(REPLICATED) && path.ends_with(".log");
    scene.ending == Ending::PowerCut
        && matches!(
            case.harm,
            Harm::CutInHalf | Harm::CutLastByte | Harm::FlipLast | Harm::EraseEnd
        )
        && folder.keys().rfind(is_segment) == Some(&case.path)
}

pub(super) fn write_intact(root: &Path, folder: &Entries) {
    let case = Case {
        path: String::new(),
        harm: Harm::Nothing,
    };
    write(root, folder, &case);
}

fn write(root: &Path, folder: &Entries, case: &Case) {
    fs::create_dir(root).expect("a new directory");
    for (path, bytes) in folder {
        let written = match bytes {
            Some(bytes) => fs::write(root.join(path), bytes),
            None => fs::create_dir(root.join(path)),
        };
        written.expect("free space");
    }
    for (path, text) in DRIVER_FILES {
        if case.harm != Harm::EmptyDirectory || !path.starts_with(&case.path) {
            fs::write(root.join(path), text).expect("free space");
        }
    }
}

/// The names and bytes of the files in a directory that may not exist.
fn files(directory: &Path) -> impl Iterator<Item = (String, Vec<u8>)> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|it| {
        Some((
            it.file_name().into_string().ok()?,
            fs::read(it.path()).ok()?,
        ))
    })
}

/// Reads the files themselves, so that no recovery can hide what they lack.
fn read_restored(root: &Path) -> Contents {
    let snapshot = fs::read(root.join("metadata/snapshot.bin")).expect("restored metadata");
    let snapshot = open_snapshot(&ReadBytes::copy_of(&snapshot));
    let snapshot = decode_snapshot(snapshot.expect("a checksum").payload.as_bytes());
    let mut contents = Contents {
        topics: topics_of(&snapshot.expect("a snapshot").state),
        ..Contents::default()
    };
    for &topic in contents.topics.keys() {
        let partition = root.join(format!("streams/0/topics/{topic}/partitions/0"));
        for (_, segment) in files(&partition).filter(|(name, _)| name.ends_with(".log")) {
            let mut rest = &segment[..];
            while !rest.is_empty() {
                let batch;
                (batch, rest) = Batch::decode_prefix(rest, Verify::Checksums).expect("a batch");
                let frames = batch.frames();
                let messages = frames.map(|it| (topic, batch.offset_of(&it), it.header.id()));
                contents.messages.extend(messages);
            }
        }
        for (name, bytes) in files(&partition.join("offsets/consumers")) {
            if let (Ok(consumer), FileValue::Offset(offset)) = (name.parse(), decode_file(&bytes)) {
                contents.offsets.insert((topic, consumer), offset);
            }
        }
    }
    contents
}

/// The exit code and the output of `biplane verify` on a folder.
pub(super) fn verify(folder: &Entries) -> (Option<i32>, String) {
    let directory = temporary_directory();
    write_intact(&directory.path().join("copy"), folder);
    run(directory.path(), &["verify", "copy"])
}
