//! O35: what a client of protocol 0.11 with many requests in flight can rely on.
//!
//! - Load alone refuses nothing, and delays no ping.
//! - While one node leads, a connection's sends to a partition are stored in their order.
//! - A request that was never admitted is executed when its connection repeats it.
//! - Answers are true: a success names what was stored, and a write with the header of an earlier
//!   login gets status 40.

use std::collections::BTreeMap;

use biplane_wire::response::SendConfirmations;
use biplane_wire::{Codec as _, GroupId, View};

use super::Violation;
use crate::sdks::{Request, RequestId, Task};
use crate::time::{MILLISECOND, Nanos, SECOND, show};
use crate::v12::status::{NOT_ACCEPTED, NOT_COMMITTED, UNAUTHENTICATED};

const LOAD: &str = "O35 load refuses nothing";
const ORDER: &str = "O35 sends keep their order";
const REPEAT: &str = "O35 a repeat is executed";
const ANSWER: &str = "O35 answers are true";

/// Time that a node has to notice the end of a fault.
const GRACE: Nanos = SECOND;
/// A send that has waited this long for its turn may be refused.
const WAIT_MAX: Nanos = 20 * SECOND;
/// A node may put off a ping until the end of its batch of inputs, which takes up to one tick.
const PING_MAX: Nanos = 20 * MILLISECOND;

/// A reply, with what the world sees of its node.
pub(crate) struct Answer<'a> {
    pub(crate) status: u32,
    pub(crate) payload: &'a [u8],
    pub(crate) now: Nanos,
    /// Since when the node has led the request's group without a fault that permits a refusal.
    pub(crate) healthy_since: Option<Nanos>,
    /// Whether the node has the stream that the request would create.
    pub(crate) has_stream: bool,
}

/// What the earlier answers to a request imply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Past {
    Unanswered,
    NeverAdmitted,
    MaybeAdmitted,
}

#[derive(Debug)]
struct Record {
    request: Request,
    /// The view that the node led when the request first arrived.
    view: Option<View>,
    past: Past,
    /// Where the message of a send is stored.
    offsets: Vec<u64>,
}

impl Record {
    fn violation(&self, rule: &'static str, text: &str) -> Result<(), Violation> {
        let Request { id, task, .. } = self.request;
        let RequestId { connection, number } = id;
        let text = format!("request {number} of connection {connection:x} ({task:?}) {text}");
        Err(Violation::new(rule, task.group(), text))
    }

    fn succeeded(&self, arrived: Nanos, answer: &Answer<'_>) -> Result<(), Violation> {
        let is_healthy = answer.healthy_since.is_some_and(|since| since < arrived);
        match self.request.task {
            Task::Send(_) if self.offsets.is_empty() => self.failed("succeeds, and is not stored"),
            Task::Send(_) if !self.is_confirmed_by(answer.payload) => {
                let text = format!("is at {:?}, and gets {:?}", self.offsets, answer.payload);
                self.violation(ANSWER, &text)
            }
            Task::CreateStream if !answer.has_stream => self.failed("succeeds without a stream"),
            Task::Ping if is_healthy && answer.now > arrived + PING_MAX => {
                self.violation(LOAD, &format!("waits for {}", show(answer.now - arrived)))
            }
            _ => Ok(()),
        }
    }

    /// A count of zero confirms a send too. Go and C# take an empty body for an error.
    fn is_confirmed_by(&self, payload: &[u8]) -> bool {
        !payload.is_empty()
            && SendConfirmations::decode(payload).is_ok_and(|places| {
                let mut offsets = places.0.iter().map(|place| place.base_offset);
                offsets.all(|offset| self.offsets.contains(&offset))
            })
    }

    /// The request got a final answer, and was not executed.
    fn failed(&self, text: &str) -> Result<(), Violation> {
        match self.past {
            Past::NeverAdmitted => self.violation(REPEAT, text),
            Past::Unanswered | Past::MaybeAdmitted => self.violation(ANSWER, text),
        }
    }

    fn refused(&mut self, arrived: Nanos, answer: &Answer<'_>) -> Result<(), Violation> {
        let before = self.past;
        // Only a fault makes a node give up a request that it has admitted.
        let met_fault = answer.healthy_since.is_none_or(|since| arrived <= since);
        if answer.status == NOT_COMMITTED && met_fault {
            self.past = Past::MaybeAdmitted;
        } else if before == Past::Unanswered {
            self.past = Past::NeverAdmitted;
        }
        let healthy_for = answer.healthy_since.map_or(0, |since| answer.now - since);
        let rule = match before {
            _ if healthy_for < GRACE || answer.now >= arrived + WAIT_MAX => return Ok(()),
            Past::MaybeAdmitted => return Ok(()),
            Past::Unanswered => LOAD,
            Past::NeverAdmitted => REPEAT,
        };
        let text = format!(
            "gets {} at {} from a primary that has been healthy for {}",
            answer.status,
            show(answer.now),
            show(healthy_for)
        );
        self.violation(rule, &text)
    }
}

#[derive(Debug, Default)]
pub(crate) struct RequestOrder {
    records: BTreeMap<RequestId, Record>,
    /// The frames that have no reply yet, each with its group and the time of its arrival.
    unanswered: BTreeMap<RequestId, (GroupId, Nanos)>,
    /// The highest stored request number, by connection, partition and view.
    newest: BTreeMap<(u64, GroupId, View), u64>,
    pub(crate) checked: u64,
}

impl RequestOrder {
    /// A node reads a frame. `view` is the one in which it leads the request's group.
    pub(crate) fn arrived(&mut self, request: Request, view: Option<View>, now: Nanos) {
        let group = request.task.group();
        self.unanswered.insert(request.id, (group, now));
        self.records.entry(request.id).or_insert(Record {
            request,
            view,
            past: Past::Unanswered,
            offsets: Vec::new(),
        });
    }

    /// The group of a request that waits for its reply.
    pub(crate) fn group_of(&self, id: RequestId) -> Option<GroupId> {
        self.unanswered.get(&id).map(|(group, _)| *group)
    }

    /// Whether a connection waits for a reply of this group.
    pub(crate) fn awaits(&self, connection: u64, group: GroupId) -> bool {
        let id = |number| RequestId { connection, number };
        let mut frames = self.unanswered.range(id(0)..=id(u64::MAX));
        frames.any(|(_, (awaited, _))| *awaited == group)
    }

    /// A send that was prepared in `view` has committed.
    pub(crate) fn stored(
        &mut self,
        id: RequestId,
        view: View,
        offset: u64,
    ) -> Result<(), Violation> {
        let Some(record) = self.records.get_mut(&id) else {
            return Ok(());
        };
        // An op that its group had lost can come back.
        if record.offsets.contains(&offset) {
            return Ok(());
        }
        record.offsets.push(offset);
        self.checked += 1;
        if record.request.is_stale() {
            return record.violation(ANSWER, "has an earlier login's header, and is stored");
        }
        let lane = (id.connection, record.request.task.group(), view);
        let newest = self.newest.entry(lane).or_default();
        if record.view == Some(view) && id.number <= *newest {
            let text = format!("is stored at offset {offset}, behind request {newest}");
            return record.violation(ORDER, &text);
        }
        *newest = id.number.max(*newest);
        Ok(())
    }

    pub(crate) fn answered(&mut self, id: RequestId, answer: &Answer<'_>) -> Result<(), Violation> {
        let frame = self.unanswered.remove(&id);
        let Some(((_, arrived), record)) = frame.zip(self.records.get_mut(&id)) else {
            let text = format!("{id:x?} gets a reply that no frame has asked for");
            return Err(Violation::new(ANSWER, GroupId::METADATA, text));
        };
        self.checked += 1;
        match answer.status {
            NOT_ACCEPTED | NOT_COMMITTED => record.refused(arrived, answer),
            UNAUTHENTICATED if record.request.is_stale() => Ok(()),
            status if record.request.is_stale() => {
                let text = format!("has an earlier login's header, and gets {status}");
                record.violation(ANSWER, &text)
            }
            0 => record.succeeded(arrived, answer),
            // The node has executed the request, and no longer has its reply.
            _ if answer.has_stream && record.past == Past::MaybeAdmitted => Ok(()),
            status => record.failed(&format!("gets {status}")),
        }
    }
}

#[cfg(test)]
mod tests;
