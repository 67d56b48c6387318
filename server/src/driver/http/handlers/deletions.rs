//! Refuses a deletion or purge whose path could mean two objects (chapter 08 section 1).

use crate::core::write_preconditions::ambiguity::DeletionPath;
use crate::driver::http::Web;
use crate::driver::http::answer::Answer;
use crate::driver::http::call::Call;
use crate::driver::http::route::Endpoint;
use crate::driver::queries::question::Question;

fn deletion_path(endpoint: Endpoint, call: &Call) -> Option<DeletionPath> {
    use Endpoint as E;
    let is_of_group = || {
        let kind = call.head.query_value("consumer_kind");
        kind.is_some_and(|kind| kind != "consumer")
    };
    let count = match endpoint {
        E::DeleteUser => return Some(DeletionPath::User(call.parameter(0).to_owned())),
        E::DeleteStream | E::PurgeStream => 1,
        E::DeleteTopic | E::PurgeTopic | E::DeletePartitions | E::DeleteSegments => 2,
        // The cluster keeps no names of consumers outside a group.
        E::DeleteOffset if !is_of_group() => 2,
        E::DeleteOffset | E::DeleteGroup => 3,
        _ => return None,
    };
    let words = call.parameters.iter().take(count).cloned();
    Some(DeletionPath::Stream(words.collect()))
}

impl Web {
    /// With `created_at`, the caller has read the record, and so knows which object has the id.
    pub(super) async fn refuse_ambiguous_deletion(
        &self,
        endpoint: Endpoint,
        call: &Call,
    ) -> Result<(), Answer> {
        let Some(path) = deletion_path(endpoint, call) else {
            return Ok(());
        };
        if call.head.created_at()?.is_some() {
            return Ok(());
        }
        let Some((kind, number)) = self.ask(|answer| Question::Ambiguity(path, answer)).await?
        else {
            return Ok(());
        };
        let reason = format!("{number} is the id of one {kind} and the name of another");
        let rule = "must be in the query, with the value that the topic of the path has, or else \
                    its stream or user. A number in a path is always an id";
        Err(Answer::transport(409, "ambiguous_number", &reason).about("created_at", rule))
    }
}
