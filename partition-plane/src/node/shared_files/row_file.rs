//! A file with one small row for each partition, so that thousands of groups share one write and
//! one sync.
//!
//! ```text
//!   group: put a row    ─┐
//!   group: put a row    ─┼─► waiting ─► one batch, one sync ─► each of its groups is notified
//!   group: remove a row ─┘
//! ```
//!
//! The first write of a process replaces the file with all rows. Later batches are appended, until
//! an append fails or the file consists mostly of outdated rows, and it is replaced again. A last
//! batch that a crash interrupted was never reported as durable, and is ignored. Any other
//! unreadable batch is damage, and then no row of the file is trusted.
//!
//! A *batch* here is a set of changes that are written together, and a *step* is one call of the
//! plane. A change is in `requested` until its step ends, then in `waiting`, and in `writing` while
//! its batch is written. `format` encodes the batches, and `relay` passes changes between the
//! planes of a node.

mod format;
mod relay;

use std::collections::BTreeMap;

use biplane_journal::retry::Steps;
use biplane_journal::{
    Chunk, DiskCompletion, DiskErrorKind, DiskOp, DiskPath, DiskView, QueueId, read_file,
};
use biplane_wire::GroupId;

use self::relay::Role;
use crate::config::limits::Limits;
use crate::config::spec::NodeIdentity;
use crate::format::paths;
use crate::node::disk::write_backlog::FailingSince;
use crate::node::io::{Output, Outputs};

/// The size of the largest file that is read.
const BYTES_MAX: u64 = 1 << 30;
/// The file is replaced once its number of changes exceeds twice its number of rows by this much.
const SURPLUS: usize = 1 << 16;

/// What a file stores for one group.
pub(crate) trait Row: Copy {
    /// The path of the file.
    const NAME: &str;
    /// The bytes with which each batch begins.
    const MAGIC: &[u8; 8];
    /// The disk queue of the file.
    const QUEUE: QueueId;

    /// Returns the metadata revision that created the partition, which identifies its incarnation.
    fn revision(&self) -> u64;
    /// Encodes the rest of the row into at most 120 bits.
    fn encode(&self) -> u128;
    fn decode(revision: u64, value: u128) -> Option<Self>;
}

/// A change to a group's row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Change<R> {
    pub(crate) group: GroupId,
    pub(crate) revision: u64,
    /// The new row, or `None` to remove it.
    pub(crate) row: Option<R>,
}

impl<R: Row> Change<R> {
    fn put(group: GroupId, row: R) -> Self {
        let revision = row.revision();
        let row = Some(row);
        Self {
            group,
            revision,
            row,
        }
    }

    /// Applies the change. A removal does not affect the row of another incarnation.
    fn apply(self, rows: &mut BTreeMap<GroupId, R>) {
        if let Some(row) = self.row {
            rows.insert(self.group, row);
        } else if rows.get(&self.group).map(R::revision) == Some(self.revision) {
            rows.remove(&self.group);
        }
    }

    fn removal(group: GroupId, revision: u64) -> Self {
        Self {
            group,
            revision,
            row: None,
        }
    }
}

/// The rows of one file, and the changes that are not durable yet.
#[derive(Debug)]
pub(crate) struct SharedFile<R> {
    /// This node's cluster and replica. Each batch names them, so that a file of another node is
    /// refused.
    identity: NodeIdentity,
    /// Whether this plane writes the file. If a node has several planes, one writes for all, and
    /// the host relays the changes between them. `Alone` means that there is only one.
    role: Role<R>,
    is_loaded: bool,
    /// Whether the file existed and was intact when it was read at the start.
    was_found: bool,
    damage: Option<String>,
    /// All rows, including the changes that are not durable yet.
    rows: BTreeMap<GroupId, R>,
    /// The changes requested in the current step. A step sees the rows as they were when it began.
    requested: Vec<Change<R>>,
    waiting: Vec<Change<R>>,
    writing: Vec<Change<R>>,
    /// The disk operations of the write in flight.
    steps: Steps,
    failing_since: FailingSince,
    /// The number of the last disk request, by which its completion is matched.
    token: u64,
    /// The length of the file, the number of its next batch, and the number of changes in it.
    /// `None` makes the next write replace the file, as at the start of a process.
    file: Option<(u64, u64, usize)>,
}

impl<R: Row> SharedFile<R> {
    pub(crate) fn new(identity: NodeIdentity) -> Self {
        Self {
            identity,
            role: Role::Alone,
            is_loaded: false,
            was_found: false,
            damage: None,
            rows: BTreeMap::new(),
            requested: Vec::new(),
            waiting: Vec::new(),
            writing: Vec::new(),
            steps: Steps::default(),
            failing_since: FailingSince::default(),
            token: 0,
            file: None,
        }
    }

    /// Reads the file. Blocks on the disk.
    pub(crate) fn read(identity: NodeIdentity, disk: &dyn DiskView) -> Self {
        let mut file = Self::new(identity);
        let read = match read_file(disk, &path(R::NAME), BYTES_MAX) {
            Ok(None) => return file,
            Ok(Some(bytes)) => {
                format::decode(bytes.as_bytes(), identity).map_err(|error| error.to_string())
            }
            Err(error) => Err(error.to_string()),
        };
        match read {
            Ok(found) => (file.rows, file.was_found) = (found, true),
            Err(reason) => file.damage = Some(format!("{}: {reason}", R::NAME)),
        }
        file
    }

    /// Takes over what [`Self::read`] found.
    pub(crate) fn take_over(&mut self, mut read: Self) {
        self.is_loaded = true;
        self.was_found = read.was_found;
        self.rows.append(&mut read.rows);
        self.damage = read.damage;
    }

    /// Returns the row of the group's incarnation that `revision` created, even if it is not
    /// durable yet.
    pub(crate) fn row(&self, group: GroupId, revision: u64) -> Option<R> {
        let row = self.rows.get(&group).copied();
        row.filter(|row| row.revision() == revision)
    }

    /// Whether this incarnation has no row, and that cannot be due to a lost or damaged file.
    pub(crate) fn surely_lacks(&self, group: GroupId, revision: u64) -> bool {
        self.was_found && self.row(group, revision).is_none()
    }

    /// Returns a description of the damage, if the file cannot be trusted.
    pub(crate) fn damage(&self) -> Option<&str> {
        self.damage.as_deref()
    }

    /// Whether the file has been read. An unread file must not be replaced, or its rows would be
    /// lost.
    pub(crate) fn is_loaded(&self) -> bool {
        self.is_loaded
    }

    /// Returns the tick since which writes have kept failing, if the removal of a row waits for
    /// them.
    pub(crate) fn removal_failing_since(&self) -> Option<u64> {
        let mut changes = self.writing.iter().chain(&self.waiting);
        let since = self.failing_since.tick();
        since.filter(|_| changes.any(|change| change.row.is_none()))
    }

    pub(crate) fn put(&mut self, group: GroupId, row: R) {
        self.requested.push(Change::put(group, row));
    }

    pub(crate) fn remove(&mut self, group: GroupId, revision: u64) {
        if self.row(group, revision).is_some() {
            self.force_remove(group, revision);
        }
    }

    /// Requests a removal that causes a write even if the group has no row.
    pub(crate) fn force_remove(&mut self, group: GroupId, revision: u64) {
        self.requested.push(Change::removal(group, revision));
    }

    /// Changes all rows in memory. The next write replaces the file, which makes the change
    /// durable.
    pub(crate) fn amend_all(&mut self, amend: impl Fn(&mut R)) {
        self.file = None;
        self.rows.values_mut().for_each(amend);
    }

    /// Changes a group's row in memory, if it has one.
    pub(crate) fn amend(&mut self, group: GroupId, amend: impl FnOnce(R) -> R) {
        self.rows.entry(group).and_modify(|row| *row = amend(*row));
    }

    /// Returns the op that replaces the file with all rows, unless it was missing or damaged.
    pub(crate) fn replacement(&self) -> Option<DiskOp> {
        let replace = || paths::replace(path(R::NAME), self.encode_all().0);
        self.was_found.then(replace)
    }

    /// Lets the next write replace a damaged file. Returns the description of the damage.
    pub(crate) fn discard_damage(&mut self) -> Option<String> {
        self.damage.take()
    }

    /// Ends a step: applies its changes to the rows, and starts a write. While the file is damaged,
    /// the changes are dropped.
    #[inline]
    pub(crate) fn submit_requested(&mut self, now: u64, out: &mut Outputs) {
        if self.requested.is_empty() {
            return;
        }
        for change in self.requested.drain(..).filter(|_| self.damage.is_none()) {
            change.apply(&mut self.rows);
            self.waiting.push(change);
        }
        self.advance_writes(now, out);
    }

    /// Starts the next write if none is in flight, with all changes that have accumulated. Also
    /// retries a failed write.
    pub(crate) fn advance_writes(&mut self, now: u64, out: &mut Outputs) {
        if !self.role.may_write() {
            return;
        }
        if self.steps.is_done() && !self.waiting.is_empty() {
            self.begin_batch();
        }
        let request = self.steps.submit(R::QUEUE, now, || {
            self.token += 1;
            self.token
        });
        out.extend(request.map(Output::Disk));
    }

    /// Prepares an append of the waiting changes, or a replacement of the file.
    fn begin_batch(&mut self) {
        let count = self.waiting.len().min(format::CHANGES_MAX);
        self.writing = self.waiting.drain(..count).collect();
        let changes_max = self.rows.len() * 2 + SURPLUS;
        if let Some((len, batch, changes)) = &mut self.file
            && *changes + count <= changes_max
        {
            let bytes = format::encode(self.identity, *batch, &self.writing);
            let offset = *len;
            *len += bytes.len() as u64;
            *batch += 1;
            *changes += count;
            let write = paths::write(path(R::NAME), offset, vec![Chunk::from(bytes)], true);
            self.steps.extend([write]);
            return;
        }
        self.begin_replacement();
    }

    /// Returns the content of a file with all rows, and its number of batches.
    fn encode_all(&self) -> (Vec<u8>, u64) {
        let rows = self.rows.iter();
        let all: Vec<_> = rows.map(|(group, row)| Change::put(*group, *row)).collect();
        let mut bytes = Vec::new();
        let mut batch = 0;
        for changes in all.chunks(format::CHANGES_MAX) {
            bytes.extend(format::encode(self.identity, batch, changes));
            batch += 1;
        }
        if all.is_empty() {
            bytes = format::encode::<R>(self.identity, 0, &[]);
            batch = 1;
        }
        (bytes, batch)
    }

    /// Prepares a replacement of the file with all rows.
    fn begin_replacement(&mut self) {
        let (bytes, batch) = self.encode_all();
        self.file = Some((bytes.len() as u64, batch, self.rows.len()));
        let folder = path(R::NAME).parent().filter(|it| *it != DiskPath::root());
        self.steps
            .extend(folder.map(|path| DiskOp::CreateDirs { path }));
        self.steps.extend([paths::replace(path(R::NAME), bytes)]);
    }

    /// Handles a disk completion, and returns the changes that have become durable. Call
    /// [`Self::advance_writes`] afterwards.
    pub(crate) fn complete(
        &mut self,
        done: &DiskCompletion,
        now: u64,
        limits: &Limits,
    ) -> Vec<Change<R>> {
        if !self.steps.awaits(done) {
            return Vec::new();
        }
        self.failing_since.on_completion(done, now);
        if let Err(error) = &done.result {
            tracing::warn!(%error, file = R::NAME, "a write failed, will retry");
            // An append to an unreadable block never succeeds. A new file does not depend on the
            // old one, but needs more space.
            if matches!(self.steps.current(), Some(DiskOp::Write { .. }))
                && error.kind != DiskErrorKind::NoSpace
            {
                self.steps = Steps::default();
                self.begin_replacement();
            }
            self.steps.fail(now, limits.disk_backoff());
            return Vec::new();
        }
        self.steps.succeed();
        if self.steps.is_done() {
            self.role.on_written(&self.writing);
            std::mem::take(&mut self.writing)
        } else {
            Vec::new()
        }
    }
}

pub(crate) fn path(text: &str) -> DiskPath {
    DiskPath::new(text).expect("letters and dots make a path")
}
