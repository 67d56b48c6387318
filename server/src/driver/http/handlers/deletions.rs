//! Refuses a deletion or purge whose path could mean two objects (chapter 08 section 1), and the
//! deletion of a topic or stream while one of its consumer groups has members.

use crate::core::write_preconditions::ambiguity::DeletionPath;
use crate::driver::http::Web;
use crate::driver::http::answer::Answer;
use crate::driver::http::ask::owned;
use crate::driver::http::call::{Call, Caller};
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

    pub(super) async fn refuse_deletion_with_members(
        &self,
        endpoint: Endpoint,
        call: &Call,
        caller: &Caller,
    ) -> Result<(), Answer> {
        if !matches!(endpoint, Endpoint::DeleteStream | Endpoint::DeleteTopic)
            || call.head.query_parsed("allow_members")? == Some(true)
        {
            return Ok(());
        }
        let words = (0..call.parameters.len()).map(|index| call.identifier(index));
        let path = words
            .map(|word| word.map(owned))
            .collect::<Result<_, _>>()?;
        let created_at = call.head.created_at()?;
        let question = |answer| Question::BlockingMembers {
            account: caller.account,
            path,
            created_at,
            answer,
        };
        let Some(members) = self.ask(question).await? else {
            return Ok(());
        };
        let reason = format!("Stop the group members first ({members})");
        let rule = "must be true to delete in spite of them. They may then skip the first \
                    messages of a new topic with the same name";
        Err(Answer::transport(409, "group_has_members", &reason).about("allow_members", rule))
    }
}
