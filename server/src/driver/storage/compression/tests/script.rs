//! Random disk ops, and the content of a folder as its user sees it.

use std::collections::BTreeMap;

use biplane_journal::{
    Disk as _, DiskErrorKind, DiskOp, DiskPath, DiskReply, DiskRequest, DiskView, MemoryDisk,
    QueueId, read_file,
};
use biplane_vsr::Prng;

pub(super) const PARENT: &str = "streams/0/topics/0/partitions";
const FOLDERS: [&str; 2] = ["0", "0.fenced.1"];
/// The first three are segments.
const NAMES: [&str; 4] = ["0.log", "1.log", "1.log.staging", "other"];

/// Files by their paths, and folders without bytes.
pub(crate) type Content = BTreeMap<DiskPath, Option<Vec<u8>>>;

pub(crate) fn content(view: &dyn DiskView) -> Content {
    let mut content = Content::new();
    let mut folders = vec![DiskPath::new(PARENT).unwrap()];
    while let Some(folder) = folders.pop() {
        for entry in view.list(&folder).unwrap() {
            let path = folder.join(&entry.name).unwrap();
            let read = || {
                read_file(view, &path, u64::MAX)
                    .unwrap()
                    .expect("it is listed")
            };
            let bytes = (!entry.is_dir).then(|| read().as_bytes().to_vec());
            folders.extend(entry.is_dir.then(|| path.clone()));
            content.insert(path, bytes);
        }
    }
    content
}

pub(crate) fn submit(disk: &mut MemoryDisk, op: &DiskOp) {
    disk.submit(DiskRequest {
        queue: QueueId(0),
        token: 0,
        op: op.clone(),
    });
}

pub(crate) fn run_on(disk: &mut MemoryDisk, op: &DiskOp) -> Result<DiskReply, DiskErrorKind> {
    submit(disk, op);
    disk.poll().unwrap().result.map_err(|error| error.kind)
}

pub(crate) fn folder(number: usize) -> DiskPath {
    DiskPath::new(&format!("{PARENT}/{}", FOLDERS[number])).unwrap()
}

/// Makes ops that suit the files of a plain disk, so that most of them do something.
pub(crate) struct Script {
    random: Prng,
    /// The size of a frame, which writes and reads are in proportion to.
    frame: u64,
}

impl Script {
    pub(crate) fn new(seed: u64, frame: usize) -> Self {
        Self {
            random: Prng::new(seed),
            frame: frame as u64,
        }
    }

    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.random.next_u64() % bound
    }

    pub(crate) fn segment(&mut self) -> DiskPath {
        self.one_of(&NAMES[..3])
    }

    fn one_of(&mut self, names: &[&str]) -> DiskPath {
        let folder = folder(usize::from(self.below(6) == 0));
        let name = names[self.below(names.len() as u64) as usize];
        folder.join(name).unwrap()
    }

    /// Bytes that compress and are never zero, so that a hole shows.
    pub(crate) fn bytes(&mut self, len: u64) -> Vec<u8> {
        let (first, run) = (self.below(250), 1 + self.below(40));
        Vec::from_iter((0..len).map(|at| 1 + ((first + at / run) % 255) as u8))
    }

    /// A place in or near a file of `len` bytes, often at its end or at the start of a frame.
    fn position(&mut self, len: u64) -> u64 {
        match self.below(8) {
            0 => len,
            1 => len + self.below(self.frame),
            2 => self.below(len / self.frame + 1) * self.frame,
            _ => self.below(len + 1),
        }
    }

    pub(crate) fn op(&mut self, plain: &MemoryDisk) -> DiskOp {
        let exists = |number: usize| {
            let entries = plain.list(&DiskPath::new(PARENT).unwrap()).unwrap();
            entries.iter().any(|entry| entry.name == FOLDERS[number])
        };
        if !exists(0) {
            return DiskOp::CreateDirs { path: folder(0) };
        }
        let path = self.one_of(&NAMES);
        let len = plain.len(&path).unwrap().unwrap_or(0);
        let size = match self.below(8) {
            0 => 0,
            1..=4 if len > 0 => 1 + self.below(self.frame / 4),
            _ => self.below(3 * self.frame),
        };
        match self.below(if len == 0 { 60 } else { 40 }) {
            0..=4 => DiskOp::Read {
                path,
                offset: self.position(len),
                len: size as u32,
            },
            5..=7 => DiskOp::Sync { path },
            8..=9 => DiskOp::SyncDir {
                path: path.parent().unwrap(),
            },
            10..=12 => DiskOp::Truncate {
                path,
                len: self.position(len),
            },
            13 => DiskOp::Replace {
                path,
                data: vec![self.bytes(size).into()],
            },
            14..=15 => DiskOp::Remove { path },
            16..=21 => DiskOp::Rename {
                from: path,
                to: self.one_of(&NAMES),
            },
            22 if exists(1) => DiskOp::RemoveTree { path: folder(1) },
            22 => DiskOp::Rename {
                from: folder(0),
                to: folder(1),
            },
            23 => DiskOp::CreateDirs { path: folder(1) },
            _ => DiskOp::Write {
                path,
                offset: self.position(len),
                data: vec![self.bytes(size).into()],
                sync: self.below(2) == 0,
            },
        }
    }
}
