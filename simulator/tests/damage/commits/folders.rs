//! A power cut leaves commits in the redo files, and the next start finds other files than before.

use biplane_journal::{DiskErrorKind, DiskPath, DiskVerb};
use biplane_partition_plane::offline::uses_shared_commits;
use biplane_simulator::disk::{BrokenAccess, CrashMode};
use biplane_simulator::machine::PollFrom;
use biplane_simulator::play::Entries;

use super::has_pending_commits;
use super::node::{Node, Step};
use crate::damage::client::partition;
use crate::damage::harm::{Case, Harm};

const FOLDER: &str = "streams/0/topics/0/partitions/0";

fn perform(node: &mut Node, steps: &[Step]) {
    for step in steps {
        assert!(node.perform(*step), "{step:?} fails");
    }
}

/// Writes to both topics, without filling a segment. The last writes are shared commits.
fn write(node: &mut Node) {
    use Step::{Send, Store, Wait};
    perform(node, &[Send(0), Send(1), Store(0), Wait(300), Send(0)]);
    perform(node, &[Wait(300), Send(1), Send(0), Store(0)]);
    assert!(has_pending_commits(node));
}

fn cut_power(node: &mut Node) -> Entries {
    node.play().crash(0, CrashMode::LoseAll);
    node.play().folder(0)
}

fn crashed() -> (Node, Entries) {
    let mut node = Node::with_topics(1);
    write(&mut node);
    let folder = cut_power(&mut node);
    (node, folder)
}

/// Removes the partition's folder from `entries`, and returns it.
fn take_partition(entries: &mut Entries) -> Entries {
    let (partition, rest) = std::mem::take(entries)
        .into_iter()
        .partition(|(path, _)| path.starts_with(FOLDER));
    *entries = rest;
    partition
}

/// The node must report a loss, and give no offset of topic 0 to a second message.
fn expect_loss(mut node: Node, context: &str) {
    let last = node.last_offset(0);
    assert_eq!(node.start(), Ok(true), "{context}");
    assert!(node.play().counted("losses reported") > 0, "{context}");
    let (_, offset, _) = node.client.send(0).expect("a send");
    assert!(Some(offset) > last, "{context}: offset {offset} again");
}

/// Starts the node without the folder of topic 0. Returns its files with that folder put back.
fn with_kept_commits() -> (Node, Entries) {
    let (node, mut entries) = crashed();
    let partition = take_partition(&mut entries);
    let mut node = node.on_folder(&entries);
    assert_eq!(node.start(), Ok(false), "the folder is missed");
    perform(&mut node, &[Step::Send(1)]);
    let mut entries = cut_power(&mut node);
    entries.extend(partition);
    (node, entries)
}

fn kept_files(entries: &Entries) -> Vec<&String> {
    Vec::from_iter(entries.keys().filter(|path| path.contains("-commits")))
}

#[test]
fn commits_wait_for_a_folder_that_is_not_mounted() {
    let (node, entries) = with_kept_commits();
    assert_eq!(kept_files(&entries).len(), 2);
    let mut node = node.on_folder(&entries);
    node.start_and_check().unwrap();
    assert!(kept_files(&node.play().folder(0)).is_empty());
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn any_damage_to_kept_commits_is_harmless_or_reported() {
    let (node, entries) = with_kept_commits();
    let kept = kept_files(&entries);
    for case in Case::all(&entries) {
        if kept.contains(&&case.path) && case.harm != Harm::FlipApart {
            let mut damaged = entries.clone();
            case.apply(&entries, &mut damaged, 0);
            let mut node = node.on_folder(&damaged);
            if case.path.ends_with(".kept") {
                node.start_and_check().unwrap();
            } else {
                expect_loss(node, &case.to_string());
            }
        }
    }
}

#[test]
fn commits_are_not_written_into_another_copy_of_their_folder() {
    let mut node = Node::with_topics(1);
    perform(&mut node, &[Step::Send(0), Step::Wait(300), Step::Stop]);
    let earlier = take_partition(&mut node.play().folder(0));
    assert_eq!(node.start(), Ok(true));
    write(&mut node);
    let mut entries = cut_power(&mut node);
    take_partition(&mut entries);
    entries.extend(earlier.clone());

    let mut started = node.on_folder(&entries);
    assert_eq!(started.start(), Ok(true));
    let segment = format!("{FOLDER}/{:020}.log", 0);
    assert_eq!(started.play().folder(0)[&segment], earlier[&segment]);
    expect_loss(node.on_folder(&entries), "an earlier copy");
}

#[test]
fn the_loss_of_both_redo_files_is_reported_although_the_next_start_is_cut_short() {
    let (node, mut entries) = crashed();
    entries.retain(|path, _| !path.starts_with("commits/"));
    for requests in 0.. {
        let mut node = node.on_folder(&entries);
        node.play().start_until(0, requests, CrashMode::LoseAll);
        let is_whole = node.play().is_running(0);
        expect_loss(node, &format!("after {requests} requests"));
        if is_whole {
            break;
        }
    }
}

#[test]
fn a_copy_that_has_left_out_the_redo_files_with_their_folder_reports_a_loss() {
    let (node, mut entries) = crashed();
    entries.retain(|path, _| !path.starts_with("commits") && path != "redo.mirrored");
    expect_loss(node.on_folder(&entries), "no trace of the redo files");
}

#[test]
fn redo_files_that_an_earlier_copy_has_left_are_not_applied() {
    use Step::{Purge, Send, Stop, Store, Wait};
    for later in [&[][..], &[Purge(0), Wait(300), Send(0)]] {
        let mut node = Node::with_topics(1);
        write(&mut node);
        let mut entries = node.play().folder(0);
        perform(&mut node, &[Send(0), Store(0), Send(1)]);
        perform(&mut node, later);
        perform(&mut node, &[Stop]);
        // Only the redo files of the first copy stay.
        entries.retain(|path, _| path.contains("redo"));
        entries.extend(node.play().folder(0));
        node.on_folder(&entries).start_and_check().unwrap();
    }
}

#[test]
fn a_partition_with_kept_commits_serves_after_a_restart_and_is_never_recorded_as_complete() {
    let offset_file = DiskPath::new(&format!("{FOLDER}/offsets/consumers/1")).unwrap();
    let mut node = Node::with_topics(1);
    write(&mut node);
    let access = (DiskVerb::Write, offset_file);
    let broken = BrokenAccess::new(access, DiskErrorKind::Permission, 0);
    node.play().break_disk_access(0, Some(broken));
    for _ in 0..2 {
        node.play().crash(0, CrashMode::LoseAll);
        node.start().unwrap();
        let served = node.client.read(0);
        node.compare(&served).unwrap();
        perform(&mut node, &[Step::Send(0), Step::Wait(3_000)]);
    }
    node.play().stop(0);
    assert!(node.play().run_while_not(30_000, |it| !it.is_running(0)));
    assert!(uses_shared_commits(partition(0), node.play().disk(0)));
    node.play().break_disk_access(0, None);
    node.start_and_check().unwrap();
    perform(&mut node, &[Step::Stop]);
    assert!(!uses_shared_commits(partition(0), node.play().disk(0)));
}

#[test]
fn commits_wait_in_the_redo_files_of_a_full_disk_without_its_reserve() {
    let (mut node, _) = crashed();
    node.play().fill_disk_and_reserve(0);
    for _ in 0..2 {
        node.play().crash(0, CrashMode::LoseAll);
        assert_eq!(node.start(), Ok(false), "the disk is full");
        assert!(node.play().is_running(0) && has_pending_commits(&mut node));
        // The partition cannot open, and must not look empty.
        assert_eq!(node.client.poll(0, 0, PollFrom::First), None);
    }
    node.play().fill_disk(0, false);
    perform(&mut node, &[Step::Wait(3_000)]);
    assert!(!has_pending_commits(&mut node));
    node.start_and_check().unwrap();
}

#[test]
fn a_file_that_fails_its_write_back_keeps_its_commits_and_stops_no_other_partition() {
    let segment = DiskPath::new(&format!("{FOLDER}/{:020}.log", 0)).unwrap();
    for ending in [None, Some(Step::Purge(0)), Some(Step::Delete(0))] {
        let mut node = Node::with_topics(1);
        write(&mut node);
        let access = (DiskVerb::Sync, segment.clone());
        let broken = BrokenAccess::new(access, DiskErrorKind::Io(Some(5)), 0);
        node.play().break_disk_access(0, Some(broken));
        perform(&mut node, &[Step::Wait(7_000)]);
        perform(&mut node, &[Step::Send(1), Step::Store(1)].repeat(20));
        assert_eq!(kept_files(&node.play().folder(0)).len(), 2);
        let served = node.client.read(0);
        node.compare(&served).unwrap();

        if let Some(step) = ending {
            node.client.timeout = 3_000;
            perform(&mut node, &[step, Step::Wait(2_000)]);
            assert!(kept_files(&node.play().folder(0)).is_empty(), "{step:?}");
        }
        node.play().crash(0, CrashMode::LoseAll);
        node.play().break_disk_access(0, None);
        node.start_and_check().unwrap();
    }
}
