//! What a sync costs without a server: alone, beside a second one, and followed by a second one.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use super::Storage;
use crate::fixture::disk::Disk;
use crate::load::{Waits, timed};
use crate::support::TestFolder;

const BLOCK: usize = 4096;
const SAMPLES: u64 = 200;

pub(super) fn print(storage: Storage) {
    let parent = TestFolder::new();
    let mount_point = parent.path().join("volume");
    let volume = storage.limits().map(|_| Disk::mount(mount_point.clone()));
    let folder = match volume {
        Some(_) => mount_point.as_path(),
        None => parent.path(),
    };
    let files = ["first", "second"].map(|name| preallocated(&folder.join(name)));
    if let Some((volume, limits)) = volume.as_ref().zip(storage.limits()) {
        volume.limit_to(limits).expect("the disk runs");
    }
    let [one, parallel, sequence] = sample(&files).map(|times| {
        let median = Waits::from_iter(times).percentile(50);
        median.as_micros()
    });
    println!(
        "Write and sync on the {}: {one} µs. Two in parallel: {parallel} µs. Two in sequence: \
         {sequence} µs.",
        storage.name()
    );
}

/// The file is filled with zeros, so that a sync has no extent to record in the journal.
fn preallocated(path: &Path) -> File {
    let file = File::create_new(path).expect("a file");
    for block in 0..3 * SAMPLES {
        let written = file.write_all_at(&[0; BLOCK], block * BLOCK as u64);
        written.expect("a write");
    }
    file.sync_all().expect("a sync");
    file
}

fn write_and_sync(file: &File, block: u64) {
    let written = file.write_all_at(&[1; BLOCK], block * BLOCK as u64);
    written.and_then(|()| file.sync_data()).expect("a sync");
}

/// The three ways take turns, so that they meet the same machine.
fn sample([first, second]: &[File; 2]) -> [Vec<Duration>; 3] {
    thread::scope(|scope| {
        let (order, orders) = mpsc::channel();
        let (finished, completions) = mpsc::channel();
        scope.spawn(move || {
            for block in orders {
                write_and_sync(second, block);
                let _ = finished.send(());
            }
        });
        let mut times: [Vec<Duration>; 3] = Default::default();
        for block in (0..3 * SAMPLES).step_by(3) {
            times[0].push(timed(|| write_and_sync(first, block)));
            times[1].push(timed(|| {
                order.send(block + 1).expect("the second thread runs");
                write_and_sync(first, block + 1);
                completions.recv().expect("the second thread runs");
            }));
            times[2].push(timed(|| {
                write_and_sync(first, block + 2);
                write_and_sync(second, block + 2);
            }));
        }
        times
    })
}
