//! A file with one small row per partition: one write and one sync for thousands of groups.
//!
//! ```text
//!   group: a new row  ─┐
//!   group: a new row  ─┼─► waiting ─► one batch, one sync ─► every group of it is told
//!   group: no row now ─┘
//! ```
//!
//! The first write of a process replaces the file with all rows there are, later ones are
//! appended, until the file is mostly old rows and is replaced again. A last batch that a crash
//! interrupted was never answered. Anything else that does not read back is damage, and then no
//! row of the file is believed.

mod format;
mod relay;

use std::collections::BTreeMap;

use biplane_journal::retry::Steps;
use biplane_journal::{Chunk, DiskCompletion, DiskOp, DiskPath, DiskView, QueueId, read_file};
use biplane_wire::GroupId;

use self::relay::Role;
use super::io::{Output, Outputs};
use crate::config::limits::Limits;
use crate::config::spec::NodeIdentity;
use crate::format::paths;

/// Largest file that is read.
const BYTES_MAX: u64 = 1 << 30;
/// Changes in a file beyond its rows before it is replaced by a shorter one.
const SURPLUS: usize = 1 << 16;

/// What a file keeps of one group.
pub(crate) trait Row: Copy {
    /// Path of the file.
    const NAME: &str;
    /// What its batches begin with.
    const MAGIC: &[u8; 8];
    /// The disk queue of the file.
    const QUEUE: QueueId;

    /// The incarnation: metadata revision that created the partition.
    fn revision(&self) -> u64;
    /// The rest of the row, in 120 bits.
    fn encode(&self) -> u128;
    fn decode(revision: u64, value: u128) -> Option<Self>;
}

/// What is to become of a group's row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Change<R> {
    pub(crate) group: GroupId,
    pub(crate) revision: u64,
    /// `None` takes it out.
    pub(crate) row: Option<R>,
}

impl<R: Row> Change<R> {
    fn put(group: GroupId, row: R) -> Self {
        let (revision, row) = (row.revision(), Some(row));
        Self {
            group,
            revision,
            row,
        }
    }

    /// A removal leaves the row of another incarnation alone.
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

/// The file, and what is on its way there.
#[derive(Debug)]
pub(crate) struct SharedFile<R> {
    identity: NodeIdentity,
    role: Role<R>,
    is_loaded: bool,
    /// The start has read the file, and it was intact.
    was_found: bool,
    damage: Option<String>,
    /// All rows as they were asked for last.
    rows: BTreeMap<GroupId, R>,
    /// Asked for in this step: a step sees the rows as they were when it began.
    staged: Vec<Change<R>>,
    waiting: Vec<Change<R>>,
    writing: Vec<Change<R>>,
    /// Of the write under way.
    steps: Steps,
    token: u64,
    /// Length of the file, number of its next batch, changes in it; nothing before the first
    /// write of this process.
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
            staged: Vec::new(),
            waiting: Vec::new(),
            writing: Vec::new(),
            steps: Steps::default(),
            token: 0,
            file: None,
        }
    }

    /// Reads the file. Blocks on the disk.
    pub(crate) fn read(identity: NodeIdentity, view: &dyn DiskView) -> Self {
        let mut file = Self::new(identity);
        let read = match read_file(view, &path(R::NAME), BYTES_MAX) {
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
    pub(crate) fn adopt(&mut self, mut read: Self) {
        (self.is_loaded, self.was_found) = (true, read.was_found);
        self.rows.append(&mut read.rows);
        self.damage = read.damage;
    }

    /// The row of this incarnation of the group, as it was asked for last.
    pub(crate) fn row(&self, group: GroupId, revision: u64) -> Option<R> {
        let row = self.rows.get(&group).copied();
        row.filter(|row| row.revision() == revision)
    }

    /// Whether this incarnation has no row, and no loss of the file can be the cause.
    pub(crate) fn surely_lacks(&self, group: GroupId, revision: u64) -> bool {
        self.was_found && self.row(group, revision).is_none()
    }

    /// Why the file cannot be believed, if it cannot.
    pub(crate) fn damage(&self) -> Option<&str> {
        self.damage.as_deref()
    }

    /// Whether the file was read. One that was not must not be replaced.
    pub(crate) fn is_loaded(&self) -> bool {
        self.is_loaded
    }

    pub(crate) fn put(&mut self, group: GroupId, row: R) {
        self.staged.push(Change::put(group, row));
    }

    pub(crate) fn remove(&mut self, group: GroupId, revision: u64) {
        if self.row(group, revision).is_some() {
            self.write_without(group, revision);
        }
    }

    /// A removal that is written even if there is no such row.
    pub(crate) fn write_without(&mut self, group: GroupId, revision: u64) {
        self.staged.push(Change::removal(group, revision));
    }

    /// Changes all rows. The next write replaces the file, which makes that durable.
    pub(crate) fn amend_all(&mut self, amend: impl Fn(&mut R)) {
        self.file = None;
        self.rows.values_mut().for_each(amend);
    }

    /// Gives a damaged file up: the next write replaces it.
    pub(crate) fn discard_damage(&mut self) -> Option<String> {
        self.damage.take()
    }

    /// Ends a step: its changes take effect, and a write starts. A damaged file stays as it is.
    #[inline]
    pub(crate) fn submit_staged(&mut self, now: u64, out: &mut Outputs) {
        if self.staged.is_empty() {
            return;
        }
        for change in self.staged.drain(..).filter(|_| self.damage.is_none()) {
            change.apply(&mut self.rows);
            self.waiting.push(change);
        }
        self.pump(now, out);
    }

    /// Starts the next write when none is under way: everything that was asked for meanwhile
    /// goes into it. Tries again what failed.
    pub(crate) fn pump(&mut self, now: u64, out: &mut Outputs) {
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

    fn begin_batch(&mut self) {
        let many = self.waiting.len().min(format::CHANGES_MAX);
        self.writing = self.waiting.drain(..many).collect();
        let roomy = self.rows.len() * 2 + SURPLUS;
        if let Some((len, batch, changes)) = &mut self.file
            && *changes + many <= roomy
        {
            let bytes = format::encode(self.identity, *batch, &self.writing);
            let offset = *len;
            *len += bytes.len() as u64;
            *batch += 1;
            *changes += many;
            let write = paths::write(path(R::NAME), offset, vec![Chunk::from(bytes)], true);
            self.steps.extend([write]);
            return;
        }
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
        self.file = Some((bytes.len() as u64, batch, all.len()));
        let folder = path(R::NAME).parent().filter(|it| *it != DiskPath::root());
        self.steps
            .extend(folder.map(|path| DiskOp::CreateDirs { path }));
        self.steps.extend([paths::replace(path(R::NAME), bytes)]);
    }

    /// The answer to a request; the changes that are durable by it. [`Self::pump`] follows.
    pub(crate) fn complete(
        &mut self,
        done: &DiskCompletion,
        now: u64,
        limits: &Limits,
    ) -> Vec<Change<R>> {
        if !self.steps.awaits(done) {
            return Vec::new();
        }
        if let Err(error) = &done.result {
            tracing::warn!(%error, file = R::NAME, "a write failed, will retry");
            self.steps.fail(now, limits.disk_pause());
            return Vec::new();
        }
        self.steps.succeed();
        if self.steps.is_done() {
            self.role.note_written(&self.writing);
            std::mem::take(&mut self.writing)
        } else {
            Vec::new()
        }
    }
}

pub(crate) fn path(text: &str) -> DiskPath {
    DiskPath::new(text).expect("letters and dots make a path")
}
