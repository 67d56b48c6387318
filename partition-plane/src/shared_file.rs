//! A file with one small row per partition: one write and one sync for thousands of groups.
//!
//! ```text
//!   group: a new row  ─┐
//!   group: a new row  ─┼─► waiting ─► one batch, one sync ─► every group of it is told
//!   group: no row now ─┘
//! ```
//!
//! The first write of a process replaces the file with all lines there are, later ones are
//! appended, until the file is mostly old lines and is replaced again. A last batch that a crash
//! interrupted was never answered. Anything else that does not read back is damage, and then no
//! row of the file is believed.

mod format;

use std::collections::{BTreeMap, VecDeque};

use biplane_journal::{
    Chunk, DiskError, DiskOp, DiskPath, DiskReply, DiskRequest, DiskView, QueueId, read_file,
};
use biplane_wire::GroupId;

use crate::context::backoff;
use crate::io::{Output, Outputs};
use crate::recovery::NodeIdentity;

/// Largest file that is read.
const BYTES_MAX: u64 = 1 << 30;
/// Changes in a file beyond its lines before it is replaced by a shorter one.
const SURPLUS: usize = 1 << 16;

/// What a file keeps of one group.
pub(crate) trait Row: Copy {
    /// Path of the file.
    const NAME: &str;
    /// What its batches begin with.
    const MAGIC: &[u8; 8];

    /// The disk queue of the file.
    fn queue() -> QueueId;
    /// The incarnation: metadata revision that created the partition.
    fn revision(&self) -> u64;
    /// The rest of the row, in 120 bits.
    fn encode(&self) -> u128;
    fn decode(revision: u64, value: u128) -> Option<Self>;
}

/// What is to become of a group's line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Change<R> {
    pub(crate) group: GroupId,
    pub(crate) revision: u64,
    /// `None` takes it out.
    pub(crate) line: Option<R>,
}

impl<R> Change<R> {
    pub(crate) fn removal(group: GroupId, revision: u64) -> Self {
        Self {
            group,
            revision,
            line: None,
        }
    }
}

/// The file, and what is on its way there.
#[derive(Debug)]
pub(crate) struct SharedFile<R> {
    identity: NodeIdentity,
    is_loaded: bool,
    damage: Option<String>,
    /// All lines as they were asked for last.
    lines: BTreeMap<GroupId, R>,
    waiting: Vec<Change<R>>,
    writing: Vec<Change<R>>,
    /// Steps of the write under way, and the one that was submitted.
    steps: VecDeque<DiskOp>,
    submitted: Option<u64>,
    token: u64,
    failures: u32,
    retry_at: u64,
    /// Length of the file, number of its next batch, changes in it; nothing before the first
    /// write of this process.
    file: Option<(u64, u64, usize)>,
}

impl<R: Row> SharedFile<R> {
    pub(crate) fn new(identity: NodeIdentity) -> Self {
        Self {
            identity,
            is_loaded: false,
            damage: None,
            lines: BTreeMap::new(),
            waiting: Vec::new(),
            writing: Vec::new(),
            steps: VecDeque::new(),
            submitted: None,
            token: 0,
            failures: 0,
            retry_at: 0,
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
            Ok(found) => file.lines = found.lines,
            Err(reason) => file.damage = Some(format!("{}: {reason}", R::NAME)),
        }
        file
    }

    /// Takes over what [`Self::read`] found.
    pub(crate) fn adopt(&mut self, mut read: Self) {
        self.is_loaded = true;
        self.lines.append(&mut read.lines);
        self.damage = read.damage;
    }

    /// The row of this incarnation of the group, as it was asked for last.
    pub(crate) fn line(&self, group: GroupId, revision: u64) -> Option<R> {
        let line = self.lines.get(&group).copied();
        line.filter(|line| line.revision() == revision)
    }

    /// Why the file cannot be believed, if it cannot.
    pub(crate) fn damage(&self) -> Option<&str> {
        self.damage.as_deref()
    }

    /// Whether the file was read. One that was not must not be replaced.
    pub(crate) fn is_loaded(&self) -> bool {
        self.is_loaded
    }

    /// Takes over what groups want to change, and starts a write.
    pub(crate) fn take(&mut self, changes: &mut Vec<Change<R>>, now: u64, out: &mut Outputs) {
        if !changes.is_empty() {
            changes.drain(..).for_each(|change| self.set(change));
            self.pump(now, out);
        }
    }

    /// Gives a damaged file up: the next write replaces it.
    pub(crate) fn discard_damage(&mut self) -> Option<String> {
        self.damage.take()
    }

    /// Asks for a change; [`Self::pump`] writes it.
    pub(crate) fn set(&mut self, change: Change<R>) {
        assert!(
            self.damage.is_none(),
            "a file that is not believed stays as it is"
        );
        match change.line {
            Some(line) => drop(self.lines.insert(change.group, line)),
            None if self.line(change.group, change.revision).is_some() => {
                self.lines.remove(&change.group);
            }
            None => {}
        }
        self.waiting.push(change);
    }

    /// Starts the next write when none is under way: everything that was asked for meanwhile
    /// goes into it. Tries again what failed.
    pub(crate) fn pump(&mut self, now: u64, out: &mut Outputs) {
        if self.submitted.is_some() || now < self.retry_at {
            return;
        }
        if self.steps.is_empty() && !self.waiting.is_empty() {
            self.begin_batch();
        }
        let Some(op) = self.steps.front().cloned() else {
            return;
        };
        self.token += 1;
        self.submitted = Some(self.token);
        out.push(Output::Disk(DiskRequest {
            queue: R::queue(),
            token: self.token,
            op,
        }));
    }

    fn begin_batch(&mut self) {
        let many = self.waiting.len().min(format::CHANGES_MAX);
        self.writing = self.waiting.drain(..many).collect();
        let roomy = self.lines.len() * 2 + SURPLUS;
        if let Some((len, batch, changes)) = &mut self.file
            && *changes + many <= roomy
        {
            let bytes = format::encode(self.identity, *batch, &self.writing);
            let offset = *len;
            *len += bytes.len() as u64;
            *batch += 1;
            *changes += many;
            self.steps.push_back(DiskOp::Write {
                path: path(R::NAME),
                offset,
                data: vec![Chunk::from(bytes)],
                sync: true,
            });
            return;
        }
        let all: Vec<Change<R>> = self
            .lines
            .iter()
            .map(|(group, line)| Change {
                group: *group,
                revision: line.revision(),
                line: Some(*line),
            })
            .collect();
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
        self.steps.push_back(DiskOp::Replace {
            path: path(R::NAME),
            data: vec![Chunk::from(bytes)],
        });
    }

    /// The answer to a request; the changes that are durable by it. [`Self::pump`] follows.
    pub(crate) fn complete(
        &mut self,
        token: u64,
        result: &Result<DiskReply, DiskError>,
        now: u64,
        retry_ticks_max: u64,
    ) -> Vec<Change<R>> {
        if self.submitted != Some(token) {
            return Vec::new();
        }
        self.submitted = None;
        if let Err(error) = result {
            tracing::warn!(%error, file = R::NAME, "a write failed, will retry");
            self.failures += 1;
            self.retry_at = now + backoff(self.failures, retry_ticks_max);
            return Vec::new();
        }
        self.failures = 0;
        self.steps.pop_front();
        if self.steps.is_empty() {
            std::mem::take(&mut self.writing)
        } else {
            Vec::new()
        }
    }
}

fn path(text: &str) -> DiskPath {
    DiskPath::new(text).expect("letters and dots make a path")
}
