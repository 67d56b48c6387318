//! The content of one simulated file: its durable and unsynced bytes, what a crash keeps of them,
//! and damage.
//!
//! Damage is an overlay on top of the visible and the durable side, so that healing it is exact
//! and pristine bytes never get lost.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;

use biplane_journal::disk_model::{Change, FileBytes};

use super::pages::Pages;
use crate::prng::Prng;

/// The unit in which unsynced bytes survive a crash or not, and in which damage strikes.
pub const SECTOR: u64 = 512;

/// How a crash treats what was not synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashMode {
    /// Everything had reached the disk.
    KeepAll,
    /// Nothing had.
    LoseAll,
    /// A prefix of the changes had, in the order they were made.
    Prefix,
    /// Each change is kept or lost independently.
    Subset,
    /// Each change is kept or lost independently, and writes may be torn or garbled.
    Torn,
}

/// What happens to one unsynced change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It had reached the disk.
    Keep,
    /// It had not.
    Lose,
    /// Some of its sectors had.
    Tear,
    /// Its sectors hold something, but not what was written.
    Garble,
}

/// Draws the [`Fate`] of each unsynced change that a crash finds.
#[derive(Debug)]
pub struct Fates<'a> {
    mode: CrashMode,
    keep_first: u64,
    seen: u64,
    /// Changes of which only a part, or garbage, was kept.
    pub torn: u64,
    prng: &'a mut Prng,
}

impl<'a> Fates<'a> {
    /// For a crash that finds `changes` unsynced changes.
    pub fn new(mode: CrashMode, changes: u64, prng: &'a mut Prng) -> Self {
        let keep_first = prng.below(changes + 1);
        Self {
            mode,
            keep_first,
            seen: 0,
            torn: 0,
            prng,
        }
    }

    /// The fate of the next change.
    pub fn next(&mut self) -> Fate {
        self.seen += 1;
        match self.mode {
            CrashMode::KeepAll => Fate::Keep,
            CrashMode::LoseAll => Fate::Lose,
            CrashMode::Prefix if self.seen <= self.keep_first => Fate::Keep,
            CrashMode::Prefix => Fate::Lose,
            CrashMode::Subset if self.prng.chance(500_000) => Fate::Keep,
            CrashMode::Subset => Fate::Lose,
            CrashMode::Torn => {
                let fate = match self.prng.weighted(&[3, 3, 3, 1]) {
                    0 => Fate::Keep,
                    1 => Fate::Lose,
                    2 => Fate::Tear,
                    _ => Fate::Garble,
                };
                self.torn += u64::from(matches!(fate, Fate::Tear | Fate::Garble));
                fate
            }
        }
    }
}

/// Why a sector reads as something else than was written there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stray {
    /// A write went to another place.
    Misplaced,
    /// A read came from another place; until the power is off.
    Misread,
    /// A write never happened.
    Unwritten,
}

/// Damage of one sector.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Damage {
    /// Every read returns the bytes changed in the same way.
    Rot {
        /// Position within the sector.
        at: u16,
        /// Flipped bits of that byte; not zero.
        mask: u8,
    },
    /// Every read fails, and so does a write of only a part of the sector.
    Unreadable,
    /// Every read returns these bytes.
    Other {
        /// The bytes of the whole sector.
        bytes: Box<[u8; SECTOR as usize]>,
        /// The fault that put these bytes there.
        why: Stray,
    },
}

impl Damage {
    /// Flips a drawn bit of the byte at this position of a file.
    pub(crate) fn rot(position: u64, prng: &mut Prng) -> Self {
        let at = (position % SECTOR) as u16;
        let mask = 1 << prng.below(8);
        Self::Rot { at, mask }
    }

    fn is_stray(&self, of: Stray) -> bool {
        matches!(self, Self::Other { why, .. } if *why == of)
    }
}

/// The content of a file.
#[derive(Clone, Debug, Default)]
pub struct FileContent {
    bytes: FileBytes,
    damage: BTreeMap<u64, Damage>,
    /// The value of each byte before its last write, if the file keeps that.
    before: Option<Vec<u8>>,
    /// Whether a read brought the bytes of another place.
    misread: Cell<bool>,
    /// Whether [`Self::fill_as_damage`] has been called.
    has_filler: bool,
    /// The ranges that have become unreadable as a whole, like a frame of a compressed file.
    pub(super) bad_frames: Vec<Range<u64>>,
    pub(super) pages: Pages,
}

impl FileContent {
    /// A file whose content is durable.
    #[must_use]
    pub fn durable_from(bytes: Vec<u8>) -> Self {
        Self {
            bytes: FileBytes::durable_from(bytes),
            ..Self::default()
        }
    }

    /// Length as readers see it, in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.bytes.visible().len() as u64
    }

    /// The bytes a crash cannot take, without damage.
    #[must_use]
    pub fn durable(&self) -> &[u8] {
        self.bytes.durable()
    }

    /// Rises with each change of the durable side.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.bytes.generation()
    }

    /// Writes into the volatile side.
    pub fn write(&mut self, offset: u64, bytes: Vec<u8>) {
        if bytes.is_empty() && offset > 0 {
            return;
        }
        if let Some(before) = &mut self.before {
            overwrite(
                before,
                offset,
                &padded(self.bytes.visible(), offset, bytes.len()),
            );
        }
        self.pages.warm(offset, bytes.len() as u64);
        self.forget_damage(offset, &bytes);
        self.bytes.change(0, Change::Data { offset, bytes });
    }

    /// Changes the length on the volatile side.
    pub fn set_len(&mut self, len: u64) {
        if let Some(before) = &mut self.before {
            before.truncate(len as usize);
        }
        self.damage.split_off(&len.div_ceil(SECTOR));
        self.bytes.change(0, Change::Length(len));
    }

    /// Makes what was written durable, except what an earlier sync failed on and nobody wrote
    /// again.
    pub fn sync(&mut self) {
        self.bytes.sync();
    }

    /// A sync failed: what it should have covered may or may not be there, and no later sync
    /// says so.
    pub fn fail_sync(&mut self) {
        self.bytes.fail_sync();
    }

    /// Readers see what the disk has. The length stays, so bytes that were appended read as zeros.
    pub(super) fn evict(&mut self) {
        let len = self.size();
        self.bytes.evict();
        self.set_len(len);
    }

    /// Number of changes that no sync has covered.
    #[must_use]
    pub fn unsynced(&self) -> u64 {
        self.bytes.unsynced().len() as u64
    }

    /// Sets whether later writes keep the bytes that they replace.
    pub fn remember(&mut self, keep: bool) {
        if keep {
            self.before.get_or_insert_default();
        }
    }

    /// The bytes of a range before its last write; zeros where they are not known.
    #[must_use]
    pub fn before(&self, place: &Range<u64>) -> Vec<u8> {
        let kept = self.before.as_deref().unwrap_or(&[]);
        padded(kept, place.start, (place.end - place.start) as usize)
    }

    /// Whether a range was synced and has not changed since.
    #[must_use]
    pub fn is_settled(&self, place: &Range<u64>) -> bool {
        let range = place.start as usize..place.end as usize;
        let durable = self.bytes.durable().get(range.clone());
        durable.is_some() && durable == self.bytes.visible().get(range)
    }

    /// Makes reads return `bytes` from `offset` on, in place of what was written.
    pub fn stray(&mut self, offset: u64, bytes: &[u8], why: Stray) {
        let mut done = 0;
        while done < bytes.len() {
            let at = offset + done as u64;
            let within = (at % SECTOR) as usize;
            let count = (SECTOR as usize - within).min(bytes.len() - done);
            let mut sector = Box::new([0; SECTOR as usize]);
            match self.damage.get(&(at / SECTOR)) {
                Some(Damage::Other { bytes, .. }) => sector.clone_from(bytes),
                _ => _ = copy_out(self.bytes.visible(), at - within as u64, &mut *sector),
            }
            sector[within..within + count].copy_from_slice(&bytes[done..done + count]);
            let damage = Damage::Other { bytes: sector, why };
            self.damage.insert(at / SECTOR, damage);
            done += count;
        }
    }

    /// Overwrites unreadable bytes of a log. The filler stays an overlay, so that the oracles keep
    /// the true records, and the faults know that this copy is still damaged.
    pub(super) fn fill_as_damage(&mut self, bytes: Range<u64>, filler: u8) {
        let filled = vec![filler; (bytes.end - bytes.start) as usize];
        self.stray(bytes.start, &filled, Stray::Misplaced);
        self.has_filler = true;
    }

    /// Whether a read of this range returns wrong bytes for the reason `why`.
    #[must_use]
    pub fn meets(&self, offset: u64, len: usize, why: Stray) -> bool {
        let met = self.damage_at(offset, len).any(|it| it.is_stray(why));
        if met && why == Stray::Misread {
            self.misread.set(true);
        }
        met
    }

    pub(super) fn damage_at(&self, offset: u64, len: usize) -> impl Iterator<Item = &Damage> {
        let end = offset.saturating_add(len as u64).min(self.size());
        let sectors = offset / SECTOR..end.div_ceil(SECTOR).max(offset / SECTOR);
        self.damage.range(sectors).map(|(_, damage)| damage)
    }

    /// Power off and on.
    pub fn crash(&mut self, fates: &mut Fates<'_>) {
        self.pages.take_dirty();
        if self.misread.take() {
            self.damage
                .retain(|_, damage| !damage.is_stray(Stray::Misread));
        }
        self.bytes.crash(|_, change| match fates.next() {
            Fate::Keep => vec![change],
            Fate::Lose => Vec::new(),
            fate => sectors_of(change, fate, fates.prng),
        });
    }

    /// Reads visible bytes as the hardware returns them; `None` when a sector cannot be read.
    pub fn read(&self, offset: u64, into: &mut [u8]) -> Option<usize> {
        let count = copy_out(self.bytes.visible(), offset, into);
        if self.damage.is_empty() || count == 0 {
            return Some(count);
        }
        let end = offset + count as u64;
        for (&sector, damage) in self.damage.range(offset / SECTOR..end.div_ceil(SECTOR)) {
            match damage {
                Damage::Unreadable => return None,
                Damage::Other { bytes, .. } => {
                    let start = (sector * SECTOR).max(offset);
                    let stop = ((sector + 1) * SECTOR).min(end);
                    let within = (start - sector * SECTOR) as usize;
                    let len = (stop - start) as usize;
                    let from = (start - offset) as usize;
                    into[from..from + len].copy_from_slice(&bytes[within..within + len]);
                }
                &Damage::Rot { at, mask } => {
                    let position = sector * SECTOR + u64::from(at);
                    if (offset..end).contains(&position) {
                        into[(position - offset) as usize] ^= mask;
                    }
                }
            }
        }
        Some(count)
    }

    /// Whether a read of these bytes meets damage.
    #[must_use]
    pub fn is_damaged(&self, offset: u64, len: usize) -> bool {
        let is_hurt = |damage: &Damage| !matches!(damage, Damage::Other { .. });
        self.damage_at(offset, len).any(is_hurt)
    }

    /// Damages the sector at `position`; false when the file ends before.
    pub fn damage(&mut self, position: u64, damage: Damage) -> bool {
        if position >= self.size() {
            return false;
        }
        self.damage.insert(position / SECTOR, damage);
        true
    }

    /// Takes all damage back.
    pub fn heal(&mut self) {
        self.damage.clear();
        self.bad_frames.clear();
    }

    /// Number of damaged sectors.
    #[must_use]
    pub fn damaged(&self) -> usize {
        self.damage.len()
    }

    /// Clears the damage of the sectors that are written again. A filler stays in the part of a
    /// sector that the write does not cover.
    fn forget_damage(&mut self, offset: u64, written: &[u8]) {
        if self.damage.is_empty() || written.is_empty() {
            return;
        }
        let end = offset + written.len() as u64;
        self.damage.retain(|sector, damage| {
            let start = sector * SECTOR;
            let covered = offset.max(start)..end.min(start + SECTOR);
            let from = |base| (covered.start - base) as usize..(covered.end - base) as usize;
            match damage {
                _ if covered.is_empty() => true,
                Damage::Other { bytes, .. } if self.has_filler => {
                    bytes[from(start)].copy_from_slice(&written[from(offset)]);
                    covered.end - covered.start < SECTOR
                }
                _ => false,
            }
        });
    }
}

/// The sectors that a torn or garbled write has left.
fn sectors_of(change: Change, fate: Fate, prng: &mut Prng) -> Vec<Change> {
    let Change::Data { offset, bytes } = change else {
        return Vec::new();
    };
    let prefix_only = prng.chance(500_000);
    let stop = prng.below(bytes.len() as u64 + 1);
    let mut kept = Vec::new();
    let mut start = 0u64;
    while start < bytes.len() as u64 {
        let position = offset + start;
        let end = (start + SECTOR - position % SECTOR).min(bytes.len() as u64);
        let keep = if prefix_only {
            end <= stop
        } else {
            prng.chance(500_000)
        };
        if keep {
            let mut part = bytes[start as usize..end as usize].to_vec();
            if fate == Fate::Garble {
                part.iter_mut().for_each(|byte| *byte = prng.bits() as u8);
            }
            kept.push(Change::Data {
                offset: position,
                bytes: part,
            });
        }
        start = end;
    }
    kept
}

/// Fills `into` from `offset` on, as far as there are bytes; how many there were.
pub(super) fn copy_out(from: &[u8], offset: u64, into: &mut [u8]) -> usize {
    let rest = from.get(offset as usize..).unwrap_or(&[]);
    let count = rest.len().min(into.len());
    into[..count].copy_from_slice(&rest[..count]);
    count
}

/// `len` bytes from `offset` on, with zeros behind the end.
fn padded(from: &[u8], offset: u64, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    copy_out(from, offset, &mut bytes);
    bytes
}

fn overwrite(to: &mut Vec<u8>, offset: u64, bytes: &[u8]) {
    let start = offset as usize;
    let end = start + bytes.len();
    if to.len() < end {
        to.resize(end, 0);
    }
    to[start..end].copy_from_slice(bytes);
}
