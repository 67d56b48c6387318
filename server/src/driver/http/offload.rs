//! Runs blocking work of anonymous requests off the executor, one job at a time, so that it takes
//! at most one thread and one CPU.

use super::answer::Answer;
use crate::driver::os::runtime::{self, Sender, bounded};

/// Jobs that may wait.
const JOBS_MAX: usize = 1024;

type Job = Box<dyn FnOnce() + Send>;

/// A queue of jobs.
#[derive(Clone)]
pub(super) struct Offload(Sender<Job>);

impl Offload {
    pub(super) fn start() -> Self {
        let (jobs, queue) = bounded::<Job>(JOBS_MAX);
        runtime::spawn(async move {
            while let Ok(job) = queue.recv().await {
                runtime::spawn_blocking(job).await;
            }
        });
        Self(jobs)
    }

    /// The result of `work`, which is skipped if the caller has gone by its turn.
    ///
    /// # Errors
    /// 503 when the queue is full.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Answer> {
        let (result, results) = bounded(1);
        let job = move || {
            if !result.is_closed() {
                let _ = result.try_send(work());
            }
        };
        // A job that does not fit is dropped, which closes its channel.
        drop(self.0.try_send(Box::new(job)));
        let busy = |_| Answer::transport(503, "server_busy", "Too many requests are in progress");
        results.recv().await.map_err(busy)
    }
}
