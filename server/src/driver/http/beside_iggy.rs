//! Refuses the purges and creations that the core holds unsafe beside Apache Iggy, before they are
//! forwarded to a primary that may not check them.

use biplane_wire::Operation;

use super::Web;
use super::answer::Answer;
use super::ask::owned;
use super::call::Call;
use super::route::Endpoint;
use crate::driver::queries::question::Question;

impl Web {
    pub(super) async fn refuse_beside_iggy(
        &self,
        endpoint: Endpoint,
        call: &Call,
    ) -> Result<(), Answer> {
        let (operation, topic) = match endpoint {
            Endpoint::PurgeStream => (Operation::PurgeStream, None),
            Endpoint::PurgeTopic => (Operation::PurgeTopic, Some(call.topic()?.topic)),
            Endpoint::CreateTopic => (Operation::CreateTopic, None),
            Endpoint::CreatePartitions => (Operation::CreatePartitions, Some(call.topic()?.topic)),
            _ => return Ok(()),
        };
        let (stream, topic) = (owned(call.stream()?.stream), topic.map(owned));
        let question = |answer| Question::BesideIggy(operation, stream, topic, answer);
        match self.ask(question).await? {
            Some(reason) => Err(Answer::transport(400, "mixed_cluster", reason)),
            None => Ok(()),
        }
    }
}
