//! What the server's compression of segments looks like from above the disk interface. The
//! simulator does not run that layer, which has its own checks.
//!
//! A request to compress is slow and needs space. An overwrite of a sealed segment needs space too.
//! Damage makes a whole *frame* unreadable, and a write into that frame leaves zeros in its rest.

use std::ops::Range;

use biplane_journal::{Chunk, DiskOp, DiskPath, DiskRequest};
use biplane_partition_plane::QueueClass;

use super::{Damage, FileContent, SECTOR, VirtualDisk};
use crate::time::{MILLISECOND, Nanos, SECOND};

const COMPRESSION_MEAN: Nanos = 20 * MILLISECOND;
/// The share of compressions that outlast a peer's offer, in parts of a million.
const VERY_SLOW_PARTS: u32 = 10_000;
const VERY_SLOW: Nanos = 3 * SECOND;

impl VirtualDisk {
    /// Whether `path` is a segment that the disk may have compressed: one that a later one follows.
    pub(crate) fn may_be_compressed(&self, path: &DiskPath) -> bool {
        let is_segment = |name: &str| name.ends_with(".log");
        let folder = path
            .parent()
            .filter(|_| self.compresses && is_segment(path.name()));
        let entries = folder.and_then(|folder| self.tree.list(&folder).ok());
        let mut names = entries.iter().flatten().map(|entry| entry.name.as_str());
        names.any(|name| is_segment(name) && name > path.name())
    }

    /// Returns the time that a request takes beyond the disk's latency.
    pub(super) fn compression_time(&mut self, request: &DiskRequest) -> Nanos {
        if QueueClass::of(request.queue) != QueueClass::Compression {
            return 0;
        }
        self.compressions += 1;
        let is_very_slow = self.prng.chance(VERY_SLOW_PARTS);
        self.prng.exponential(COMPRESSION_MEAN) + if is_very_slow { VERY_SLOW } else { 0 }
    }

    /// Returns the space that `op` needs, if compression changes that.
    pub(super) fn growth_with_compression(&self, op: &DiskOp) -> Option<u64> {
        match op {
            DiskOp::Read { path, len: 0, .. }
                if self.compresses && path.name().contains(".log") =>
            {
                Some(self.tree.file(path).map_or(0, FileContent::size) / 4)
            }
            DiskOp::Write { path, data, .. } if self.may_be_compressed(path) => {
                Some(Chunk::total(data))
            }
            _ => None,
        }
    }

    /// Makes a frame of a file unreadable. It must begin at a sector.
    pub(crate) fn damage_frame(&mut self, path: &DiskPath, frame: Range<u64>) {
        for position in frame.clone().step_by(SECTOR as usize) {
            self.damage(path, position, Damage::Unreadable);
        }
        if let Ok(file) = self.tree.file_mut(path) {
            file.bad_frames.push(frame);
        }
    }
}

/// Fills the unreadable frames that a write of `bytes` touches with zeros, durably.
pub(super) fn clear_frames(file: &mut FileContent, bytes: &Range<u64>) {
    let is_touched = |frame: &mut Range<u64>| frame.start < bytes.end && bytes.start < frame.end;
    for frame in Vec::from_iter(file.bad_frames.extract_if(.., is_touched)) {
        let len = frame.end.min(file.size()).saturating_sub(frame.start) as usize;
        if file.is_damaged(frame.start, len) {
            file.write(frame.start, vec![0; len]);
            file.sync();
        }
    }
}

#[cfg(test)]
mod tests {
    use biplane_journal::{Disk as _, DiskErrorKind, DiskView as _, QueueId};

    use super::*;
    use crate::disk::DiskOptions;
    use crate::prng::Prng;

    fn write(disk: &mut VirtualDisk, name: &str, offset: u64, len: usize) -> Option<DiskErrorKind> {
        let op = DiskOp::Write {
            path: DiskPath::new(&format!("p/{name}")).unwrap(),
            offset,
            data: vec![Chunk::from(vec![7; len])],
            sync: true,
        };
        let (queue, token) = (QueueId(1), 0);
        disk.submit(DiskRequest { queue, token, op });
        disk.run_until(disk.next_due().unwrap());
        disk.poll().unwrap().result.err().map(|error| error.kind)
    }

    #[test]
    fn a_sealed_segment_is_damaged_by_frames_and_needs_space_for_an_overwrite() {
        let mut disk = VirtualDisk::new(DiskOptions::calm(), Prng::new(1));
        disk.compresses = true;
        disk.tree.create_dir(&DiskPath::new("p").unwrap()).unwrap();
        for name in ["0.log", "9.log"] {
            assert_eq!(write(&mut disk, name, 0, 3_072), None);
        }
        let path = DiskPath::new("p/0.log").unwrap();
        disk.damage_frame(&path, 1_024..2_048);
        assert!(disk.read(&path, 2_047, &mut [0]).is_err());

        disk.fill(true);
        assert_eq!(write(&mut disk, "9.log", 0, 9), None);
        assert_eq!(
            write(&mut disk, "0.log", 0, 9),
            Some(DiskErrorKind::NoSpace)
        );
        disk.fill(false);

        assert_eq!(write(&mut disk, "0.log", 1_024, 24), None);
        let mut bytes = vec![1; 3_072];
        disk.read(&path, 0, &mut bytes).unwrap();
        assert_eq!(
            bytes,
            [vec![7; 1_048], vec![0; 1_000], vec![7; 1_024]].concat()
        );
    }
}
