//! Tests that unreadable blocks become writable again without the loss of any readable byte.

use std::collections::BTreeSet;
use std::ops::Range;

use biplane_journal::DiskPath;
use biplane_partition_plane::recovery::unreadable::{FailedFile, clear};

use crate::support::steps::file;

const CONTENT: u8 = 7;

/// A file under Linux, whose blocks can be read and written only as a whole.
#[derive(Clone)]
struct Model {
    bytes: Vec<u8>,
    block_bytes: u64,
    bad_blocks: BTreeSet<u64>,
    calls: u64,
    /// The calls that fail whatever they do.
    outage: Range<u64>,
}

impl Model {
    fn new(size: u64, block_bytes: u64, bad_blocks: &[u64]) -> Self {
        Self {
            bytes: vec![CONTENT; size as usize],
            block_bytes,
            bad_blocks: bad_blocks.iter().copied().collect(),
            calls: 0,
            outage: 0..0,
        }
    }

    fn responds(&mut self) -> bool {
        self.calls += 1;
        !self.outage.contains(&(self.calls - 1))
    }

    fn is_bad(&self, position: u64) -> bool {
        self.bad_blocks.contains(&(position / self.block_bytes))
    }

    fn accepts(&self, bytes: &Range<u64>) -> bool {
        let splits = |edge: u64| !edge.is_multiple_of(self.block_bytes) && self.is_bad(edge);
        !splits(bytes.start) && !splits(bytes.end)
    }

    /// Asserts that each byte that was readable `before` is unchanged, and that each other one is
    /// still unreadable, zero or missing.
    #[track_caller]
    fn assert_lost_nothing(&self, before: &Self) {
        assert!(self.bytes.len() <= before.bytes.len());
        for position in (0..before.bytes.len()).step_by(256) {
            let byte = self.bytes.get(position);
            if !before.is_bad(position as u64) {
                assert_eq!(byte, Some(&CONTENT), "byte {position}");
            } else if !self.is_bad(position as u64) {
                assert!(byte.is_none_or(|byte| *byte == 0), "byte {position}");
            }
        }
    }
}

impl FailedFile for Model {
    fn size(&mut self) -> Option<u64> {
        Some(self.bytes.len() as u64)
    }

    fn is_unreadable(&mut self, bytes: Range<u64>) -> bool {
        !self.responds() || self.is_bad(bytes.start) || self.is_bad(bytes.end - 1)
    }

    fn disk_works(&mut self) -> bool {
        self.responds()
    }

    fn fill(&mut self, bytes: Range<u64>, filler: u8) -> bool {
        if !self.responds() || !self.accepts(&bytes) {
            return false;
        }
        let end = bytes.end as usize;
        self.bytes.resize(self.bytes.len().max(end), 0);
        self.bytes[bytes.start as usize..end].fill(filler);
        let written = bytes.start / self.block_bytes..bytes.end.div_ceil(self.block_bytes);
        self.bad_blocks.retain(|block| !written.contains(block));
        true
    }

    fn truncate(&mut self, len: u64) -> bool {
        if !self.responds() || !self.accepts(&(len..len)) {
            return false;
        }
        self.bytes.truncate(len as usize);
        self.bad_blocks.split_off(&len.div_ceil(self.block_bytes));
        true
    }
}

fn segment() -> DiskPath {
    file("00000000000000000000.log")
}

#[test]
fn every_write_succeeds_afterwards_and_only_unreadable_bytes_are_zeros() {
    for block_bytes in [512, 4096, 16_384, 65_536] {
        let size = 3 * block_bytes + 100;
        for mask in 0..16 {
            let bad: Vec<u64> = (0..4).filter(|block| mask >> block & 1 == 1).collect();
            let before = Model::new(size, block_bytes, &bad);
            let edges = [0, 1, 4096, block_bytes + 7, 2 * block_bytes, size, size + 9];
            let writes = edges.iter().flat_map(|start| edges.map(|end| *start..end));
            for write in writes.filter(|it| it.start <= it.end && !before.accepts(it)) {
                let mut after = before.clone();
                assert!(clear(&segment(), write.clone(), &mut after), "{write:?}");
                assert!(after.accepts(&write), "{write:?}, {bad:?} of {block_bytes}");
                assert_eq!(after.bytes.len(), before.bytes.len());
                after.assert_lost_nothing(&before);
            }
        }
    }
}

#[test]
fn no_outage_or_crash_costs_a_readable_byte() {
    for bad in [&[][..], &[0], &[1]] {
        let before = Model::new(5_000, 4096, bad);
        // An outage that never ends leaves what a crash at that call would.
        for start in 0..45 {
            for end in (start + 1..50).chain([u64::MAX]) {
                let mut after = before.clone();
                after.outage = start..end;
                clear(&segment(), 100..4_500, &mut after);
                after.assert_lost_nothing(&before);
            }
        }
    }
}

#[test]
fn a_prepare_log_gets_no_zeros_which_would_pass_for_a_torn_write() {
    for name in ["prepares-7/prepares.wal", "prepares-7/prepares.witness"] {
        let mut model = Model::new(5_000, 4096, &[1]);
        assert!(clear(&file(name), 5_000..5_100, &mut model));
        assert!(model.accepts(&(5_000..5_100)));
        assert_eq!(model.bytes, [vec![CONTENT; 4096], vec![0xa5; 904]].concat());
    }
}

#[test]
fn files_outside_partitions_are_left_alone() {
    for path in ["metadata/journal.wal", "streams/views.superblocks"] {
        let mut model = Model::new(5_000, 4096, &[0]);
        assert!(!clear(&DiskPath::new(path).unwrap(), 1..2, &mut model));
        assert_eq!(model.calls, 0);
    }
}
