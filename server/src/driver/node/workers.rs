//! Hands the core's jobs and recoveries to the threads that do them.

use std::io;
use std::thread;

use base64ct::{Base64, Encoding as _};
use crossbeam::channel;

use crate::core::{Input, Job, JobResult, Recovery};
use crate::driver::limits::{Counts, count};
use crate::driver::node::diagnostics::{Diagnostics, Shown};
use crate::driver::node::passwords::{IsWanted, Passwords};
use crate::driver::os::mailbox::Post;
use crate::driver::storage::file_disk::DataFolder;

/// Random bytes of an access token (chapter 07 section 6.1).
const TOKEN_BYTES: usize = 50;

pub(super) struct Workers {
    passwords: Passwords,
    diagnostics: Diagnostics,
    /// The core starts one recovery at a time.
    recoveries: channel::Sender<Recovery>,
    results: Post<Input>,
}

impl Workers {
    pub(super) fn start(
        folder: &DataFolder,
        shown: Shown,
        results: &Post<Input>,
    ) -> io::Result<Self> {
        let (recoveries, queue) = channel::unbounded::<Recovery>();
        let (view, recovered) = (folder.view(), results.clone());
        thread::Builder::new()
            .name("recovery".to_owned())
            .spawn(move || {
                for recovery in queue {
                    let _span = crate::core::traces::partition_recovery();
                    recovered.post(Input::Recovered(recovery.run(&view)));
                }
            })?;
        Ok(Self {
            passwords: Passwords::start(results)?,
            diagnostics: Diagnostics::start(folder.path().to_owned(), shown, results)?,
            recoveries,
            results: results.clone(),
        })
    }

    /// Gives the core an input in the next turn of the loop.
    pub(super) fn post(&self, input: Input) {
        self.results.post(input);
    }

    pub(super) fn recover(&self, recovery: Recovery) {
        self.recoveries
            .send(recovery)
            .expect("the recovery thread runs");
    }

    pub(super) fn submit(&self, token: u64, job: Job, is_wanted: IsWanted, counts: &Counts) {
        let result = match job {
            Job::VerifyPassword(..) | Job::HashPassword(_) => {
                (!self.passwords.submit(token, job, is_wanted)).then(|| {
                    count(&counts.login_queue);
                    JobResult::Failed
                })
            }
            Job::HostFacts | Job::Archive(..) => {
                (!self.diagnostics.submit(token, job)).then_some(JobResult::Failed)
            }
            Job::GenerateToken => {
                let mut random = [0; TOKEN_BYTES];
                let text = getrandom::fill(&mut random).map(|()| Base64::encode_string(&random));
                Some(text.map_or(JobResult::Failed, JobResult::Text))
            }
        };
        if let Some(result) = result {
            self.post(Input::JobDone(token, result));
        }
    }
}
