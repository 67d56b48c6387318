//! An independent reader of the views that groups keep in shared files. Written from the layout in
//! `docs/protocol/storage.md`.

use std::collections::BTreeMap;

use biplane_journal::DiskPath;
use biplane_wire::{View, xxh3};

use super::{DurableViews, Known, u32_at, u64_at};
use crate::disk::VirtualDisk;

/// A shared file, and what its batches begin with.
pub(super) type Shared = (&'static str, &'static [u8]);
pub(super) const DORMANT: Shared = ("streams/dormant.superblocks", b"bipldorm");
pub(super) const VIEWS: Shared = ("streams/views.superblocks", b"biplview");
const HEAD: usize = 40;
const ENTRY: usize = 32;

/// What is remembered of one node's file.
pub(super) type Lines = Known<BTreeMap<u64, DurableViews>>;

impl Lines {
    /// The views a crash now would leave in the line of the group whose folder this is.
    pub(super) fn views(
        &mut self,
        (file, magic): Shared,
        disk: &VirtualDisk,
        dir: &DiskPath,
    ) -> Option<DurableViews> {
        let mut parts = dir.as_str().split('/').skip(1).step_by(2);
        let mut number = || parts.next().and_then(|part| part.parse::<u64>().ok());
        let (stream, topic, partition) = (number()?, number()?, number()?);
        let by_group = self.read(disk, &DiskPath::new(file).ok()?, |it| read(it, magic))?;
        let group = stream << 32 | topic << 20 | partition;
        by_group.get(&group).copied()
    }
}

fn read(bytes: &[u8], magic: &[u8]) -> BTreeMap<u64, DurableViews> {
    let mut found = BTreeMap::new();
    let mut rest = bytes;
    while rest.starts_with(magic) && rest.len() >= HEAD {
        let end = HEAD + u32_at(rest, 36) as usize * ENTRY;
        if rest.len() < end + 8 || xxh3(&rest[..end]) != u64_at(rest, end) {
            break;
        }
        for entry in rest[HEAD..end].as_chunks::<ENTRY>().0 {
            let views = DurableViews {
                view: View(u32_at(entry, 16)),
                log_view: View(u32_at(entry, 20)),
            };
            match entry[24] {
                1 => found.insert(u64_at(entry, 0), views),
                _ => found.remove(&u64_at(entry, 0)),
            };
        }
        rest = &rest[end + 8..];
    }
    found
}
