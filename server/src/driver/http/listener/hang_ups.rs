//! Ends a request that waits once its client has closed the connection.

use std::time::Duration;

use futures::FutureExt as _;

use super::Connection;
use crate::driver::http::answer::Answer;
use crate::driver::http::call::Head;
use crate::driver::http::handlers::workers;
use crate::driver::os::runtime;

/// The time between two checks of a worker's connection. Hundreds may wait, and each is also
/// checked before its answer.
const WORKER_HANG_UP_PERIOD: Duration = Duration::from_secs(2);

impl Connection {
    /// Serves a worker's fetch, and gives its batch back if the worker has gone meanwhile.
    pub(super) async fn fetch(
        &self,
        head: &Head,
        served: impl Future<Output = Answer>,
    ) -> Result<Answer, Answer> {
        let answer = self.unless_hung_up(served, WORKER_HANG_UP_PERIOD).await?;
        if self.socket.is_hung_up()
            && let Some(head) = workers::give_back(head, &answer)
        {
            let admitted = self.web.admit(&head).await?;
            Box::pin(self.web.finish(admitted, head, Vec::new())).await;
            return Err(Answer::no_answer().closing());
        }
        Ok(answer)
    }

    pub(super) async fn unless_hung_up(
        &self,
        served: impl Future<Output = Answer>,
        period: Duration,
    ) -> Result<Answer, Answer> {
        let hung_up = async {
            runtime::sleep(period).await;
            while !self.socket.is_hung_up() {
                runtime::sleep(period).await;
            }
        };
        futures::select_biased! {
            answer = served.fuse() => Ok(answer),
            () = hung_up.fuse() => Err(Answer::no_answer().closing()),
        }
    }
}
