//! Tests that the file-backed disk keeps the promises of the disk interface.

mod compression;

use std::cell::RefCell;
use std::sync::Arc;

use biplane_journal::{Chunk, DiskOp, DiskReply, DiskView as _, QueueId};

use super::*;
use crate::driver::os::{mailbox, runtime};

struct Fixture {
    folder: DataFolder,
    disk: RefCell<FileDisk>,
    guard: Arc<ReserveGuard>,
    completions: runtime::Receiver<DiskCompletion>,
    _dir: tempfile::TempDir,
}

fn fixture() -> Fixture {
    let dir = tempfile::tempdir().unwrap();
    let folder = DataFolder::open(dir.path()).unwrap();
    let (sender, completions) = mailbox::unbounded(&Arc::default());
    let guard = Arc::default();
    let disk = FileDisk::start(
        &folder,
        OwnReplica {
            id: ReplicaId(0),
            is_alone: true,
        },
        &guard,
        &(Arc::new(crate::driver::os::recycler::FramePool::default()) as _),
        &sender,
    )
    .unwrap();
    Fixture {
        folder,
        disk: RefCell::new(disk),
        guard,
        completions,
        _dir: dir,
    }
}

fn path(text: &str) -> DiskPath {
    DiskPath::new(text).unwrap()
}

fn bytes(text: &str) -> Vec<Chunk> {
    vec![Chunk::Bytes(Arc::from(text.as_bytes()))]
}

impl Fixture {
    fn run_on(&self, queue: u64, op: DiskOp) -> Result<DiskReply, DiskError> {
        self.disk.borrow_mut().submit(DiskRequest {
            queue: QueueId(queue),
            token: 7,
            op,
        });
        let completion = runtime::block_on(self.completions.recv()).unwrap();
        assert_eq!((completion.queue, completion.token), (QueueId(queue), 7));
        completion.result
    }

    fn run(&self, op: DiskOp) -> Result<DiskReply, DiskError> {
        self.run_on(0, op)
    }

    fn write(&self, file: &str, offset: u64, text: &str) {
        let data = bytes(text);
        self.run(DiskOp::Write {
            path: path(file),
            offset,
            data,
            sync: true,
        })
        .unwrap();
    }

    fn content(&self, file: &str) -> String {
        fs::read_to_string(self.folder.path().join(file)).unwrap()
    }
}

#[test]
fn writes_land_where_they_are_told_and_reads_stop_at_the_end() {
    let disk = fixture();
    disk.run(DiskOp::CreateDirs {
        path: path("a/b/c"),
    })
    .unwrap();
    disk.run(DiskOp::CreateDirs {
        path: path("a/b/c"),
    })
    .unwrap();
    disk.write("a/b/c/file", 2, "cdef");
    disk.write("a/b/c/file", 0, "ab");
    let op = DiskOp::Read {
        path: path("a/b/c/file"),
        offset: 1,
        len: u32::MAX,
    };
    let Ok(DiskReply::Data(data)) = disk.run(op) else {
        panic!("no data")
    };
    assert_eq!(data.as_bytes(), b"bcdef");
    let op = DiskOp::Read {
        path: path("a/b/c/file"),
        offset: 100,
        len: 10,
    };
    let Ok(DiskReply::Data(data)) = disk.run(op) else {
        panic!("no data")
    };
    assert!(data.is_empty());
    disk.run(DiskOp::Truncate {
        path: path("a/b/c/file"),
        len: 3,
    })
    .unwrap();
    assert_eq!(disk.content("a/b/c/file"), "abc");
    disk.run(DiskOp::Sync {
        path: path("a/b/c/file"),
    })
    .unwrap();
    disk.run(DiskOp::SyncDir {
        path: path("a/b/c"),
    })
    .unwrap();
}

#[test]
fn a_replaced_file_is_new_and_leaves_no_temporary() {
    let disk = fixture();
    disk.write("file", 0, "old content");
    disk.run(DiskOp::Replace {
        path: path("file"),
        data: bytes("new"),
    })
    .unwrap();
    assert_eq!(disk.content("file"), "new");
    assert!(!disk.folder.path().join("file.tmp").exists());
    assert_eq!(disk.guard.written(), 14, "both count against free space");
}

#[test]
fn a_handle_of_another_queue_does_not_outlive_the_name() {
    let disk = fixture();
    disk.write("one", 0, "first");
    // Queue 1 renames away what queue 0 has open.
    disk.run_on(
        1,
        DiskOp::Rename {
            from: path("one"),
            to: path("two"),
        },
    )
    .unwrap();
    disk.write("one", 0, "second");
    assert_eq!(disk.content("two"), "first");
    assert_eq!(disk.content("one"), "second");
    disk.run_on(1, DiskOp::Remove { path: path("one") })
        .unwrap();
    disk.run_on(1, DiskOp::Remove { path: path("one") })
        .unwrap();
    disk.write("one", 0, "third");
    assert_eq!(disk.content("one"), "third");
}

#[test]
fn failures_name_the_verb_and_the_path() {
    let disk = fixture();
    let error = disk
        .run(DiskOp::Read {
            path: path("none"),
            offset: 0,
            len: 1,
        })
        .unwrap_err();
    assert_eq!(
        (error.verb, error.kind),
        (DiskVerb::Read, DiskErrorKind::NotFound)
    );
    disk.run(DiskOp::CreateDirs {
        path: path("folder"),
    })
    .unwrap();
    let op = DiskOp::Write {
        path: path("folder"),
        offset: 0,
        data: bytes("x"),
        sync: false,
    };
    let error = disk.run(op).unwrap_err();
    assert_eq!(
        (error.verb, error.kind),
        (DiskVerb::Write, DiskErrorKind::WrongKind)
    );
}

#[test]
fn the_view_tells_absence_from_failure() {
    let disk = fixture();
    let view = disk.folder.view();
    assert_eq!(view.len(&path("none")).unwrap(), None);
    assert!(view.list(&path("none")).unwrap().is_empty());
    assert!(view.read(&path("none"), 0, &mut [0; 4]).is_err());
    disk.run(DiskOp::CreateDirs {
        path: path("folder/inner"),
    })
    .unwrap();
    disk.write("folder/file", 0, "abc");
    assert_eq!(view.len(&path("folder/file")).unwrap(), Some(3));
    assert_eq!(
        view.len(&path("folder")).unwrap_err().kind,
        DiskErrorKind::WrongKind
    );
    let names: Vec<_> = view.list(&path("folder")).unwrap();
    assert_eq!(names.len(), 2);
    assert!(!names[0].is_dir && names[1].is_dir);
}

#[test]
fn a_folder_has_one_owner() {
    let disk = fixture();
    let error = DataFolder::open(disk.folder.path()).unwrap_err();
    assert!(matches!(error, FolderError::InUse { .. }), "{error}");
}

#[test]
fn shutting_down_executes_what_is_queued() {
    let disk = fixture();
    for index in 0..100u64 {
        let data = bytes("x");
        let op = DiskOp::Write {
            path: path("file"),
            offset: index,
            data,
            sync: false,
        };
        disk.disk.borrow_mut().submit(DiskRequest {
            queue: QueueId(0),
            token: index,
            op,
        });
    }
    let Fixture { folder, disk, .. } = disk;
    disk.into_inner().shut_down();
    assert_eq!(fs::metadata(folder.path().join("file")).unwrap().len(), 100);
}

#[test]
fn requests_that_share_a_sync_each_have_their_own_effect_and_result() {
    let disk = fixture();
    disk.write("old", 0, "old content");
    let write = |file| DiskOp::Write {
        path: path(file),
        offset: 0,
        data: bytes("written"),
        sync: true,
    };
    let replace = |file| DiskOp::Replace {
        path: path(file),
        data: bytes("new"),
    };
    let ops = [
        (DiskOp::CreateDirs { path: path("a/b") }, true),
        (
            DiskOp::CreateDirs {
                path: path("old/b"),
            },
            false,
        ),
        (write("file"), true),
        (write("none/file"), false),
        (replace("old"), true),
        (replace("a"), false),
        (DiskOp::Sync { path: path("file") }, true),
        (DiskOp::Sync { path: path("none") }, false),
        (DiskOp::SyncDir { path: path("a") }, true),
    ];
    let request = |(token, (op, _)): (u64, &(DiskOp, bool))| DiskRequest {
        queue: QueueId(token),
        token,
        op: op.clone(),
    };
    let requests = (0..).zip(&ops).map(request).collect();
    let done = shared_sync::execute(requests, &mut disk.disk.borrow_mut().caller);
    let results: Vec<_> = done.iter().map(|done| done.result.is_ok()).collect();
    assert_eq!(results, ops.map(|(_, succeeds)| succeeds));
    assert_eq!(
        [disk.content("file"), disk.content("old")],
        ["written", "new"]
    );
    assert!(disk.folder.path().join("a/b").is_dir());
}

#[test]
fn a_request_that_the_caller_could_execute_does_not_overtake_one_that_waits() {
    let disk = fixture();
    disk.write("f", 0, "open");
    for round in 0..300_u64 {
        let write = |text: String, sync| DiskOp::Write {
            path: path("f"),
            offset: 0,
            data: bytes(&text),
            sync,
        };
        let (offset, len) = (0, 4);
        let read = DiskOp::Read {
            path: path("f"),
            offset,
            len,
        };
        let ops = [
            write("slow".into(), round % 10 == 0),
            write(format!("{round:04}"), false),
            read,
        ];
        for (token, op) in (0..).zip(ops) {
            let queue = QueueId(0);
            disk.disk
                .borrow_mut()
                .submit(DiskRequest { queue, token, op });
        }
        let done = [(); 3].map(|()| runtime::block_on(disk.completions.recv()).unwrap());
        assert_eq!(done.each_ref().map(|it| it.token), [0, 1, 2]);
        let Ok(DiskReply::Data(data)) = &done[2].result else {
            panic!("{:?}", done[2]);
        };
        assert_eq!(data.as_bytes(), format!("{round:04}").as_bytes());
    }
}
