//! An independent reader of durable bytes: which prepares, and which view, a crash leaves.
//!
//! Written for the oracles from the layout in chapter 04 sections 5.5.1 and 5.5.2; it shares no
//! code with the recovery that ships. Results are remembered until the durable side of the file
//! changes. What the redo files hold for a log is read in `durable/redo.rs`, just as independently.

mod dormant;
mod redo;
mod reference;

use std::collections::BTreeMap;
use std::ops::Range;

use biplane_journal::DiskPath;
use biplane_wire::{Batch, Checksum, Op, Verify, View, xxh3};

use self::reference::Reference;
use crate::disk::{Version, VirtualDisk};

const HEADER: usize = 256;

/// What is remembered of one file of one node.
#[derive(Debug, Default)]
struct Known<T> {
    version: Option<Version>,
    value: T,
}

impl<T> Known<T> {
    /// What `parse` makes of the durable bytes of the file.
    fn read(
        &mut self,
        disk: &VirtualDisk,
        path: &DiskPath,
        parse: impl FnOnce(&[u8]) -> T,
    ) -> Option<&T> {
        let (bytes, version) = disk.durable(path)?;
        if self.version.replace(version) != Some(version) {
            self.value = parse(bytes);
        }
        Some(&self.value)
    }
}

/// Views in a superblock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DurableViews {
    /// View.
    pub view: View,
    /// Last view in which the replica was normal.
    pub log_view: View,
}

/// Sequence number and views of one copy of a superblock, if it verifies.
type SuperblockCopy = Option<(u64, DurableViews)>;

/// The newest record of each op: its identity and where it stands.
type LogEntries = BTreeMap<Op, (Checksum, Range<usize>)>;

/// The reader, with what it remembers.
#[derive(Debug, Default)]
pub(crate) struct DurableReader {
    logs: BTreeMap<(u8, DiskPath), Known<LogEntries>>,
    /// By node and folder; both copies.
    superblocks: BTreeMap<(u8, DiskPath), [SuperblockFile; 2]>,
    /// By node.
    lines: BTreeMap<u8, [dormant::Lines; 2]>,
}

/// One copy of a superblock.
type SuperblockFile = (Option<DiskPath>, Known<SuperblockCopy>);

impl DurableReader {
    /// Whether a crash now would leave this prepare in the log file.
    pub(crate) fn holds(
        &mut self,
        node: u8,
        disk: &VirtualDisk,
        log: &DiskPath,
        overhead: usize,
        entry: (Op, Checksum),
    ) -> bool {
        let is_whole = |found: Option<&(Checksum, Range<usize>)>, bytes: &[u8]| {
            found.is_some_and(|(identity, place)| {
                let reference = Reference::of(&bytes[place.start..place.end - overhead]);
                *identity == entry.1 && reference.is_none_or(|it| it.body(disk, log).is_some())
            })
        };
        if log.as_str().ends_with(redo::GATHERED_NAME) && redo::exists(disk) {
            let Some((bytes, _)) = disk.durable(log) else {
                return false;
            };
            // Writes that are durable in the redo files reach the log file only later.
            let bytes = redo::replayed(disk, log.as_str(), bytes);
            let found = scan(&bytes, overhead);
            return is_whole(found.get(&entry.0), &bytes);
        }
        let entries = self.entries(node, disk, log, overhead);
        let found = entries.and_then(|entries| entries.get(&entry.0));
        disk.durable(log)
            .is_some_and(|(bytes, _)| is_whole(found, bytes))
    }

    /// Where the record of a prepare stands in the log file, when a crash now would leave it
    /// there.
    pub(crate) fn place(
        &mut self,
        node: u8,
        disk: &VirtualDisk,
        log: &DiskPath,
        overhead: usize,
        entry: (Op, Checksum),
    ) -> Option<Range<usize>> {
        let entries = self.entries(node, disk, log, overhead)?;
        let (identity, place) = entries.get(&entry.0)?;
        (*identity == entry.1).then(|| place.clone())
    }

    /// All records that a crash now would leave in the log file, by op.
    pub(crate) fn records(
        &mut self,
        node: u8,
        disk: &VirtualDisk,
        log: &DiskPath,
        overhead: usize,
    ) -> Vec<(Op, Checksum, Range<usize>)> {
        let entries = self
            .entries(node, disk, log, overhead)
            .into_iter()
            .flatten();
        let records = entries.map(|(op, (identity, place))| (*op, *identity, place.clone()));
        records.collect()
    }

    fn entries(
        &mut self,
        node: u8,
        disk: &VirtualDisk,
        log: &DiskPath,
        overhead: usize,
    ) -> Option<&LogEntries> {
        let known = self.logs.entry((node, log.clone())).or_default();
        known.read(disk, log, |bytes| scan(bytes, overhead))
    }

    /// The newest views a crash now would leave in the superblock.
    pub(crate) fn views(&mut self, node: u8, disk: &VirtualDisk, dir: &DiskPath) -> DurableViews {
        let file = |name| (dir.join(name).ok(), Known::default());
        let copies = self.superblocks.entry((node, dir.clone()));
        let copies = copies.or_insert_with(|| ["superblock.a", "superblock.b"].map(file));
        let newest = copies
            .iter_mut()
            .filter_map(|(path, known)| *known.read(disk, path.as_ref()?, superblock)?);
        let newest = newest.max_by_key(|(sequence, _)| *sequence);
        let own = newest.map(|(_, views)| views);
        let [lines, rows] = self.lines.entry(node).or_default();
        let Some(own) = own else {
            return lines.views(dormant::DORMANT, disk, dir).unwrap_or_default();
        };
        let is_later = |row: &DurableViews| row.view >= own.view && row.log_view >= own.log_view;
        let row = rows.views(dormant::VIEWS, disk, dir);
        row.filter(is_later).unwrap_or(own)
    }

    /// A node's disk was replaced.
    pub(crate) fn forget(&mut self, node: u8) {
        self.logs.retain(|(owner, _), _| *owner != node);
        self.superblocks.retain(|(owner, _), _| *owner != node);
        self.lines.remove(&node);
    }
}

/// The batches in the prepare log of a partition, back to back as in a segment.
pub(crate) fn logged_batches(disk: &VirtualDisk, log: &DiskPath, bytes: &[u8]) -> Vec<u8> {
    const CHECKSUM: usize = 8;
    let bytes = redo::replayed(disk, log.as_str(), bytes);
    let places = scan(&bytes, CHECKSUM).into_values();
    let bodies = places.filter_map(|(_, place)| {
        let record = &bytes[place.start..place.end - CHECKSUM];
        match Reference::of(record) {
            Some(reference) => reference.body(disk, log),
            None => Some(record[HEADER..].to_vec()),
        }
    });
    let batches = bodies.filter(|body| Batch::decode_prefix(body, Verify::Checksums).is_ok());
    batches.flatten().collect()
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    bytes.get(at..at + 8).map_or(0, |field| {
        u64::from_le_bytes(field.try_into().unwrap_or([0; 8]))
    })
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u64_at(bytes, at) as u32
}

/// Returns the ops and identities of consecutive prepares. A later record of an op replaces an
/// earlier one.
fn scan(bytes: &[u8], overhead: usize) -> LogEntries {
    let mut newest = BTreeMap::new();
    let mut at = 0;
    while let Some(header) = bytes.get(at..at + HEADER) {
        let size = u32_at(header, 48) as usize;
        if size < HEADER || header[60] != 6 || at + size + overhead > bytes.len() {
            break;
        }
        let named = Reference::of(&bytes[at..at + size]).map_or(header, |it| it.header);
        let low = u64_at(named, 0);
        let high = u64_at(named, 8);
        let identity = Checksum(u128::from(high) << 64 | u128::from(low));
        let end = at + size + overhead;
        newest.insert(Op(u64_at(header, 176)), (identity, at..end));
        at = end;
    }
    newest
}

fn superblock(bytes: &[u8]) -> SuperblockCopy {
    let body = bytes.get(..94)?;
    if bytes.len() != 102 || xxh3(body) != u64_at(bytes, 94) {
        return None;
    }
    let views = DurableViews {
        view: View(u32_at(bytes, 46)),
        log_view: View(u32_at(bytes, 50)),
    };
    Some((u64_at(bytes, 8), views))
}

#[cfg(test)]
mod tests {
    use biplane_journal::DiskOp;

    use super::*;
    use crate::disk::DiskOptions;
    use crate::disk::tests::{run, write};
    use crate::oracle::tests::{entry, identity};
    use crate::prng::Prng;

    #[test]
    fn only_synced_records_under_a_synced_name_count() {
        let message = entry(1, Checksum::ZERO, 0, b"body");
        let path = DiskPath::new("journal.wal").expect("valid");
        let mut disk = VirtualDisk::new(DiskOptions::calm(), Prng::new(1));
        let mut reader = DurableReader::default();
        let mut holds =
            |disk: &VirtualDisk, op| reader.holds(0, disk, &path, 0, (Op(op), identity(&message)));
        write(&mut disk, path.as_str(), 0, &message.to_vec(), false);
        assert!(!holds(&disk, 1));
        run(&mut disk, DiskOp::Sync { path: path.clone() });
        assert!(!holds(&disk, 1));
        let root = DiskPath::root();
        run(&mut disk, DiskOp::SyncDir { path: root });
        assert!(holds(&disk, 1));
        assert!(!holds(&disk, 2));
    }
}
