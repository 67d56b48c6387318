//! Collects statistics of the machine and the process, and the diagnostic archive (chapter 07
//! section 8: GetStats, GetSnapshot).
//!
//! Scanning processes and packing files is slow, so a dedicated thread serves one request at a
//! time. A request for an archive is refused while another archive is being made.

mod archive;
mod facts;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crossbeam::channel;

use crate::core::{Input, Job, JobResult};
use crate::driver::os::mailbox::Post;
use facts::Host;

/// Questions that may wait.
const QUEUE_CAPACITY: usize = 256;

/// What an archive shows of the node besides its host and its folder.
#[derive(Debug)]
pub(crate) struct Shown {
    /// The configuration in effect, without its secrets.
    pub(crate) config: String,
    /// The log file being written, when there is one.
    pub(crate) log: Option<PathBuf>,
}

/// The queue to the thread.
#[derive(Debug)]
pub(crate) struct Diagnostics {
    jobs: channel::Sender<(u64, Job)>,
    packing: Arc<AtomicBool>,
}

impl Diagnostics {
    /// Starts the thread. `folder` is the data folder.
    pub(crate) fn start(folder: PathBuf, shown: Shown, answers: &Post<Input>) -> io::Result<Self> {
        let (sender, jobs) = channel::bounded(QUEUE_CAPACITY);
        let packing = Arc::new(AtomicBool::new(false));
        let done = Arc::clone(&packing);
        let answers = answers.clone();
        thread::Builder::new()
            .name("diagnostics".to_owned())
            .spawn(move || {
                let mut host = Host::new(folder);
                for (token, job) in jobs {
                    let result = match job {
                        Job::Archive(compression, reports) => {
                            let bytes = archive::pack(&mut host, &shown, compression, &reports);
                            done.store(false, Ordering::Release);
                            bytes.map_or(JobResult::Failed, JobResult::Archive)
                        }
                        _ => JobResult::Host(Box::new(host.sample())),
                    };
                    answers.post(Input::JobDone(token, result));
                }
            })?;
        Ok(Self {
            jobs: sender,
            packing,
        })
    }

    /// Queues a question; false when too many wait, or when an archive is already being made.
    pub(crate) fn submit(&self, token: u64, job: Job) -> bool {
        let packs = matches!(job, Job::Archive(..));
        if packs && self.packing.swap(true, Ordering::AcqRel) {
            return false;
        }
        let queued = self.jobs.try_send((token, job)).is_ok();
        if packs && !queued {
            self.packing.store(false, Ordering::Release);
        }
        queued
    }
}

#[cfg(test)]
mod tests {
    use biplane_wire::request::{SnapshotCompression, SnapshotType};

    use super::*;
    use crate::driver::os::{mailbox, runtime};

    #[test]
    fn one_archive_at_a_time_and_facts_beside_it() {
        let folder = tempfile::tempdir().unwrap();
        let (post, answers) = mailbox::unbounded(&Arc::default());
        let shown = Shown {
            config: "key = 1".to_owned(),
            log: None,
        };
        let diagnostics = Diagnostics::start(folder.path().to_owned(), shown, &post).unwrap();
        let reports = [SnapshotType::Test, SnapshotType::ServerConfig];
        let archive = || Job::Archive(SnapshotCompression::Stored, reports.to_vec());
        assert!(diagnostics.submit(1, Job::HostFacts));
        assert!(diagnostics.submit(2, archive()));
        let mut facts = None;
        let mut bytes = None;
        // The third is let in only if the second was done by then.
        for _ in 0..2 + usize::from(diagnostics.submit(3, archive())) {
            match runtime::block_on(answers.recv()).unwrap() {
                Input::JobDone(1, JobResult::Host(it)) => facts = Some(it),
                Input::JobDone(2 | 3, JobResult::Archive(it)) => bytes = Some(it),
                _ => panic!("an answer to no question"),
            }
        }
        assert!(facts.unwrap().memory_bytes > 0);
        assert!(bytes.unwrap().starts_with(b"PK"));
        assert!(diagnostics.submit(4, archive()), "the next one is let in");
    }
}
