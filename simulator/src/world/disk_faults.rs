//! Disk faults: no free space, writes and reads that go to another place, writes that were
//! confirmed and never happened.
//!
//! At most one copy of each record is damaged, by the rules of `corruption.rs`.

use biplane_wire::{Command, Message, StateChunkHeader};

use super::{Event, Phase, World};
use crate::disk::{Reserve, Stray};
use crate::oracle::promises::OpenRecord;
use crate::time::{MILLISECOND, Nanos, SECOND};

/// Chance that whatever fills a disk takes the reserve too, in parts of a million.
const RESERVE_TAKEN_PARTS: u32 = 500_000;

fn place(record: &OpenRecord) -> std::ops::Range<u64> {
    record.bytes.start as u64..record.bytes.end as u64
}

impl World {
    /// A disk is full for a while.
    pub(super) fn fault_full(&mut self) -> bool {
        let Some(node) = self.draw_running() else {
            return false;
        };
        if self.nodes[usize::from(node)].disk.is_full() {
            return false;
        }
        let time = 50 * MILLISECOND + self.fault_prng.exponential(SECOND);
        self.fill_for(node, time);
        true
    }

    pub(super) fn fill_for(&mut self, node: u8, time: Nanos) {
        let disk = &mut self.nodes[usize::from(node)].disk;
        disk.fill(true);
        if disk.reserve != Reserve::Absent && self.fault_prng.chance(RESERVE_TAKEN_PARTS) {
            disk.reserve.exhaust();
            self.log(|| format!("another program takes the reserve of n{node}"));
        }
        self.log(|| format!("the disk of n{node} is full for {} ms", time / MILLISECOND));
        self.queue.after(time, Event::FreeSpace { node });
    }

    /// Tells a node what its disk has synced and whether its reserve is released, and tells the
    /// disk whether messages may use all of that.
    pub(super) fn watch_reserve(&mut self, node: u8) {
        let this = &mut self.nodes[usize::from(node)];
        let syncs = this.disk.sync_totals();
        if let Some(planes) = this.planes() {
            planes.note_syncs(syncs);
        }
        if this.disk.reserve.is_released()
            && let Some(planes) = this.planes()
        {
            planes.note_released_reserve();
            let is_waived = planes.waives_reserve();
            this.disk.reserve.set_waived(is_waived);
        }
    }

    /// A disk has free space again.
    pub(super) fn end_full_disk(&mut self, node: u8) {
        self.log(|| format!("the disk of n{node} has room"));
        self.nodes[usize::from(node)].disk.fill(false);
    }

    /// The records that a fault may damage on this node.
    fn records_to_hit(&mut self, node: u8) -> Vec<OpenRecord> {
        let look = self.nodes[usize::from(node)].look();
        let mut records = self.oracles.promises.inner_records(look, |_, _| true);
        records.retain(|record| self.may_lose(node, record));
        records
    }

    /// A write was confirmed and never happened.
    pub(super) fn fault_lost_write(&mut self) -> bool {
        let nodes = 0..self.options.replicas;
        let records = nodes.flat_map(|node| {
            let records = self.records_to_hit(node).into_iter();
            records.map(move |record| (node, record))
        });
        let records: Vec<(u8, OpenRecord)> = records.collect();
        let Some((node, record)) = self.fault_prng.pick(&records).cloned() else {
            return false;
        };
        let disk = &mut self.nodes[usize::from(node)].disk;
        if !disk.unwrite(&record.path, &place(&record), Stray::Unwritten) {
            return false;
        }
        self.oracles.promises.damaged(node, &record);
        let (path, op) = (record.path.as_str(), record.op);
        self.log(|| format!("n{node} {path} op {op} was never written"));
        // The node notices the loss only when it reads the log, which takes a restart.
        if self.fault_prng.chance(300_000) {
            self.crash_for_a_while(node);
        }
        true
    }

    /// A write went to the place of another record, or reads of one bring another one.
    pub(super) fn fault_misdirect(&mut self) -> bool {
        let Some(node) = self.draw_running() else {
            return false;
        };
        let records = self.records_to_hit(node);
        let Some(meant) = self.fault_prng.pick(&records).cloned() else {
            return false;
        };
        let is_read = self.fault_prng.chance(500_000);
        let across = self.options.across_logs;
        // A misdirected write must not reach into the following record.
        let fits = |other: &&OpenRecord| {
            let is_other = (&other.path, other.op) != (&meant.path, meant.op);
            let is_near = across || other.path == meant.path;
            // A log that begins with a record of another one is refused, and not only unreadable.
            let struck = if is_read { &meant } else { other };
            let is_first = across && struck.bytes.start == 0;
            let fits = is_read || other.bytes.len() >= meant.bytes.len();
            is_other && is_near && !is_first && fits
        };
        let others: Vec<&OpenRecord> = records.iter().filter(fits).collect();
        let Some(other) = self.fault_prng.pick(&others).copied().cloned() else {
            return false;
        };
        let disk = &mut self.nodes[usize::from(node)].disk;
        let source = if is_read { &other } else { &meant };
        let Some(bytes) = disk.bytes_at(&source.path, &place(source)) else {
            return false;
        };
        let struck = if is_read {
            disk.misplace(&meant.path, &place(&meant), &bytes, Stray::Misread)
        } else {
            disk.misplace(&other.path, &place(&other), &bytes, Stray::Misplaced)
                && disk.unwrite(&meant.path, &place(&meant), Stray::Misplaced)
        };
        if struck {
            self.oracles.promises.damaged(node, &meant);
            if !is_read {
                self.oracles.promises.damaged(node, &other);
            }
        }
        self.log(|| {
            let (path, op) = (meant.path.as_str(), meant.op);
            let (there, of) = (other.path.as_str(), other.op);
            let what = if is_read {
                "is read from"
            } else {
                "was written to"
            };
            format!("n{node} {path} op {op} {what} {there} op {of}: {struck}")
        });
        struck
    }

    /// May flip a bit in a state chunk, as if the sender had read it from a damaged disk. The
    /// sender does not know, so the frame gets a valid checksum.
    pub(super) fn maybe_corrupt_chunk(&mut self, message: Message) -> Message {
        let is_chunk = message.command() == Command::StateChunk && !message.body().is_empty();
        let parts = self.options.chunk_parts;
        if !is_chunk || self.phase == Phase::Liveness || !self.chunk_prng.chance(parts) {
            return message;
        }
        self.counters.add("chunks of state damaged", 1);
        let header: StateChunkHeader = *message.header();
        let mut body = message.body().to_vec();
        let at = self.chunk_prng.index(body.len());
        body[at] ^= 1 << self.chunk_prng.below(8);
        Message::sealed(header, &body)
    }
}
