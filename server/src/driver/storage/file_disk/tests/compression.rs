//! The compression layer on real files, with threads that race against its jobs.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread;

use biplane_journal::MemoryDisk;

use super::*;
use crate::core::boot::Folder as _;
use crate::driver::storage::boot_folder::BootFolder;
use crate::driver::storage::compression::tests::script::{Script, content, folder, run_on};
use crate::driver::storage::compression::{Form, Gain, Outcome};

const FRAME: usize = 128 << 10;

fn worker(disk: &Fixture) -> Worker {
    disk.disk.borrow().caller.sibling()
}

/// Ends the other threads of a test, also when it fails.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn random_ops_give_the_results_of_a_plain_disk_while_two_threads_compress() {
    let disk = fixture();
    let (is_done, compressed) = (&AtomicBool::new(false), &AtomicU64::new(0));
    thread::scope(|scope| {
        let _stop = StopOnDrop(is_done);
        for number in [100, 101] {
            let (mut worker, mut script) = (worker(&disk), Script::new(number, FRAME));
            scope.spawn(move || {
                while !is_done.load(SeqCst) {
                    let path = script.segment();
                    let outcome = worker.compress(QueueId(number), &path, Gain::Any, &mut |_| true);
                    let is_new = matches!(outcome.unwrap(), Outcome::Compressed { .. });
                    compressed.fetch_add(is_new.into(), SeqCst);
                    thread::yield_now();
                }
            });
        }
        let (mut script, mut plain) = (Script::new(1, FRAME), MemoryDisk::new());
        let mut ops = 0;
        while ops < 600 || compressed.load(SeqCst) < 100 {
            let op = script.op(&plain);
            println!("{ops}: {:?} {}", op.verb(), op.path());
            let found = disk.run_on(script.below(2), op.clone());
            assert!(found.map_err(|error| error.kind) == run_on(&mut plain, &op));
            assert!(content(&disk.folder.view()) == content(&plain));
            plain.crash_keeping_all();
            ops += 1;
        }
    });
    assert_eq!(disk.disk.into_inner().shut_down(), None);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn no_listing_and_no_read_misses_a_segment_that_is_changing_its_form() {
    // One call of the operating system lists only a part of so many.
    const SEGMENTS: usize = 2_000;
    let disk = fixture();
    let name = |number: usize| folder(0).join(&format!("{number:020}.log")).unwrap();
    let real = |path: DiskPath| disk.folder.path().join(path.as_str());
    fs::create_dir_all(real(folder(0))).unwrap();
    (0..SEGMENTS).for_each(|number| fs::write(real(name(number)), [7; 100]).unwrap());
    let (mut worker, current) = (worker(&disk), &AtomicU64::new(0));
    thread::scope(|scope| {
        let jobs = scope.spawn(move || {
            for number in 0..300 {
                current.store(number, SeqCst);
                let path = name(number as usize);
                let outcome = worker.compress(QueueId(100), &path, Gain::Any, &mut |_| true);
                assert!(matches!(outcome, Ok(Outcome::Compressed { .. })));
            }
        });
        let view = disk.folder.view();
        while !jobs.is_finished() {
            assert_eq!(view.list(&folder(0)).unwrap().len(), SEGMENTS);
            for _ in 0..20 {
                let (path, mut bytes) = (name(current.load(SeqCst) as usize), [0u8; 100]);
                assert_eq!(view.read(&path, 0, &mut bytes), Ok(100));
                assert_eq!(view.len(&path), Ok(Some(100)));
                assert_eq!(bytes, [7; 100]);
            }
        }
    });
}

#[test]
fn commands_on_a_stopped_node_get_the_results_of_a_plain_disk() {
    let dir = tempfile::tempdir().unwrap();
    let mut files = BootFolder::of(dir.path());
    let (mut script, mut plain) = (Script::new(2, 4096), MemoryDisk::new());
    let mut compressed = 0;
    for _ in 0..150 {
        let op = script.op(&plain);
        if !matches!(op, DiskOp::Read { .. }) {
            assert_eq!(files.execute(&op).is_ok(), run_on(&mut plain, &op).is_ok());
        }
        files.compress(&script.segment(), &mut |_| true).unwrap();
        assert!(content(&files) == content(&plain), "{op:?}");
        for segment in FileView::of(dir.path()).segments(&folder(0)).unwrap() {
            assert_eq!(plain.len(&segment.path), Ok(Some(segment.plain)));
            compressed += usize::from(segment.form != Form::Plain);
        }
    }
    assert!(compressed > 0);
}
