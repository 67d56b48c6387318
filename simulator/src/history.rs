//! What clients asked and were told, and whether it can be explained by one order.
//!
//! The operations with results that tell something are kept: streams of the metadata group, and
//! messages appended to a partition. A history is written as one line of JSON per call and
//! return, in the manner of Jepsen, and read back from such lines, so that histories recorded
//! from real processes are checked by the same code.

use std::collections::{BTreeMap, BTreeSet};

use biplane_wire::request::{CreateStream, StreamRequest};
use biplane_wire::response::SendConfirmations;
use biplane_wire::{
    ClientId, Codec as _, GroupId, Identifier, Message, Operation as WireOperation, PrepareHeader,
    ReplyHeader, RequestNumber, SendMessages,
};
use serde::{Deserialize, Serialize};

use crate::linear::{self, Finding, Model, Operation};
use crate::machine::{Answer, Call};
use crate::oracle::{Violation, show_group};

/// Attempts of a search before it is given up.
const BUDGET: u64 = 300_000;

/// First of the processes that stand for repetitions.
const REPETITIONS: usize = 1 << 20;

/// What is asked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "f", rename_all = "kebab-case")]
pub enum Asked {
    /// A stream is created.
    CreateStream {
        /// Its name.
        name: String,
    },
    /// A stream is deleted.
    DeleteStream {
        /// Its id.
        id: u32,
    },
    /// Messages are appended to a partition.
    Append {
        /// The partition's group.
        group: u64,
        /// Number of messages.
        count: u64,
    },
}

/// What is told.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Told {
    /// The stream has this id.
    Created(u32),
    /// It is done.
    Done,
    /// The messages begin at this offset.
    At(u64),
    /// Nothing was done, with this code.
    Refused(u32),
}

/// One line of a written history.
#[derive(Debug, Serialize, Deserialize)]
struct Line {
    process: usize,
    #[serde(rename = "type")]
    kind: Kind,
    time: u64,
    asked: Asked,
    #[serde(skip_serializing_if = "Option::is_none", default)]
    told: Option<Told>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Kind {
    Invoke,
    Ok,
    Fail,
    Info,
}

/// Each incarnation and each purge generation of a partition has its own run of offsets, and so has
/// each jump. The third number is the first offset.
type OffsetSpace = (u64, u64, u64);

/// The calls and returns of all clients in a run, for the check of linearizability.
#[derive(Debug, Default)]
pub struct History {
    operations: Vec<(usize, Operation<Asked, Told>)>,
    /// The operation each process waits for, and how often it was sent.
    open: BTreeMap<usize, (usize, u32)>,
    /// The appends by the numbers that clients gave them.
    appends: BTreeMap<(GroupId, ClientId, RequestNumber), usize>,
    /// By operation: the offset space in which an append took effect.
    places: BTreeMap<usize, OffsetSpace>,
    /// Appends whose answer says nothing: they were lost, or took effect in several places.
    void: BTreeSet<usize>,
    /// Groups that are exempt from the check.
    unsure: BTreeSet<GroupId>,
    checked: u64,
}

/// The codes of the two refusals that say something about the state.
const STREAM_MISSING: u32 = 1009;
const STREAM_EXISTS: u32 = 1012;

fn asked_of(call: &Call) -> Option<Asked> {
    let Call::Request {
        group,
        operation,
        body,
        ..
    } = call
    else {
        return None;
    };
    match operation {
        WireOperation::CreateStream => {
            let request = CreateStream::decode(body).ok()?;
            let name = request.name.as_str().to_owned();
            Some(Asked::CreateStream { name })
        }
        WireOperation::DeleteStream => match StreamRequest::decode(body).ok()?.stream {
            Identifier::Numeric(id) => Some(Asked::DeleteStream { id }),
            Identifier::Named(_) => None,
        },
        WireOperation::SendMessages if !group.is_metadata() => {
            let (metadata, _) = SendMessages::decode_metadata(body).ok()?;
            let count = u64::from(metadata.messages_count);
            let group = group.0;
            Some(Asked::Append { group, count })
        }
        _ => None,
    }
}

fn told_of(asked: &Asked, answer: &Answer) -> Option<Told> {
    match answer {
        Answer::Refused(code) => Some(Told::Refused(*code)),
        // The request was applied before, and its result is no longer cached.
        Answer::Replied { code: 59, .. } => None,
        Answer::Replied { code, message } if *code == 0 => success(asked, message),
        Answer::Replied { code, .. } => Some(Told::Refused(*code)),
        _ => None,
    }
}

fn success(asked: &Asked, message: &Message) -> Option<Told> {
    let body = message.body();
    debug_assert!(message.header::<ReplyHeader>().status() == 0);
    match asked {
        Asked::CreateStream { .. } => {
            let id = body.get(4..8)?.try_into().ok()?;
            Some(Told::Created(u32::from_le_bytes(id)))
        }
        Asked::DeleteStream { .. } => Some(Told::Done),
        Asked::Append { .. } => {
            let told = SendConfirmations::decode(body).ok()?;
            told.0.first().map(|first| Told::At(first.base_offset))
        }
    }
}

impl History {
    /// A process sends a call, perhaps not for the first time.
    pub(crate) fn invoked(&mut self, process: usize, now: u64, call: &Call) {
        let Some(asked) = asked_of(call) else {
            // A login interrupts a call, which is then sent again.
            if !matches!(call, Call::Register { .. }) {
                self.open.remove(&process);
            }
            return;
        };
        if let Some((open, sent)) = self.open.get_mut(&process)
            && self.operations[*open].1.asked == asked
        {
            *sent += 1;
            return;
        }
        if let Call::Request {
            group,
            client,
            request,
            ..
        } = *call
            && matches!(asked, Asked::Append { .. })
        {
            let number = (group, client, RequestNumber(request));
            self.appends.insert(number, self.operations.len());
        }
        self.begin(process, now, asked);
    }

    fn begin(&mut self, process: usize, called: u64, asked: Asked) {
        let operation = Operation {
            called,
            returned: None,
            asked,
        };
        self.open.insert(process, (self.operations.len(), 1));
        self.operations.push((process, operation));
    }

    /// Records that an append took effect again. A partition deduplicates requests in memory, so a
    /// restarted replica that leads may execute a resent request again (chapter 06 section 9). The
    /// second effect is recorded as a further operation, of a process of its own that gets no
    /// answer.
    pub fn repeated(&mut self, group: GroupId, client: ClientId, request: RequestNumber) {
        let Some(&first) = self.appends.get(&(group, client, request)) else {
            return;
        };
        self.repeat(first);
    }

    fn repeat(&mut self, first: usize) {
        let again = Operation {
            returned: None,
            ..self.operations[first].1.clone()
        };
        let index = self.operations.len();
        self.operations.push((REPETITIONS + index, again));
        if let Some(&place) = self.places.get(&first) {
            self.places.insert(index, place);
        }
    }

    fn append_of(&self, prepare: &PrepareHeader) -> Option<usize> {
        let number = (prepare.group(), prepare.client(), prepare.request());
        self.appends.get(&number).copied()
    }

    /// Records the offset space in which a prepare took effect.
    pub(crate) fn placed(&mut self, prepare: &PrepareHeader, place: OffsetSpace) {
        let Some(index) = self.append_of(prepare) else {
            return;
        };
        if self.places.get(&index).is_some_and(|known| *known != place) {
            self.repeat(index);
            self.lost(prepare);
        }
        self.places.insert(index, place);
    }

    /// A prepare was lost: its request may take effect again, or never.
    pub(crate) fn lost(&mut self, prepare: &PrepareHeader) {
        if let Some(index) = self.append_of(prepare) {
            self.void.insert(index);
            self.operations[index].1.returned = None;
        }
    }

    /// A partition was deleted in the step that answered an append. If that step also committed
    /// it, as one job of a shard can, its place is unknown.
    pub(crate) fn answered_and_deleted(
        &mut self,
        group: GroupId,
        reply: &biplane_wire::ReplyHeader,
    ) {
        if let Some(&index) = self.appends.get(&(group, reply.client(), reply.request()))
            && !self.places.contains_key(&index)
        {
            self.void.insert(index);
            self.operations[index].1.returned = None;
        }
    }

    /// The outcome of what a process asked is known, or it gives up.
    pub fn completed(&mut self, process: usize, now: u64, answer: &Answer) {
        let Some((open, sent)) = self.open.remove(&process) else {
            return;
        };
        if self.void.contains(&open) {
            return;
        }
        if sent > 1 && matches!(answer, Answer::Refused(_)) {
            // This attempt was turned down; one before it may have taken effect.
            return;
        }
        let operation = &mut self.operations[open].1;
        operation.returned = told_of(&operation.asked, answer).map(|told| (now, told));
    }

    /// Exempts a group from the check.
    pub fn exempt(&mut self, group: GroupId) {
        self.unsure.insert(group);
    }

    /// The number of operations that the check has put in order.
    #[must_use]
    pub fn checked(&self) -> u64 {
        self.checked
    }

    /// The history as lines, by time.
    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (process, operation) in &self.operations {
            let line = |kind, time, told: Option<&Told>| Line {
                process: *process,
                kind,
                time,
                asked: operation.asked.clone(),
                told: told.cloned(),
            };
            lines.push(line(Kind::Invoke, operation.called, None));
            match &operation.returned {
                None => {}
                Some((at, told @ Told::Refused(_))) => {
                    lines.push(line(Kind::Fail, *at, Some(told)));
                }
                Some((at, told)) => lines.push(line(Kind::Ok, *at, Some(told))),
            }
        }
        lines.sort_by_key(|line| line.time);
        let write = |line: &Line| serde_json::to_string(line).unwrap_or_default();
        lines.iter().map(write).collect()
    }

    /// Reads lines back.
    ///
    /// # Errors
    ///
    /// The number of the line that does not fit, and why.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut history = Self::default();
        for (number, text) in (1..).zip(text.lines()) {
            if text.trim().is_empty() {
                continue;
            }
            let wrong = |error: &dyn std::fmt::Display| format!("line {number}: {error}");
            let line: Line = serde_json::from_str(text).map_err(|error| wrong(&error))?;
            let process = line.process;
            if line.kind == Kind::Invoke {
                if history.open.contains_key(&process) {
                    return Err(wrong(&"the process waits for another answer"));
                }
                history.begin(process, line.time, line.asked);
                continue;
            }
            let Some((open, _)) = history.open.remove(&process) else {
                return Err(wrong(&"the process waits for nothing"));
            };
            let operation = &mut history.operations[open].1;
            if operation.asked != line.asked {
                return Err(wrong(&"an answer to something else"));
            }
            operation.returned = line.told.map(|told| (line.time, told));
        }
        Ok(history)
    }

    /// Whether each object has an order that explains everything.
    ///
    /// # Errors
    ///
    /// The object that has none.
    pub fn check(&mut self) -> Result<(), Violation> {
        let mut objects: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (index, (_, operation)) in self.operations.iter().enumerate() {
            let group = match operation.asked {
                Asked::Append { group, .. } => Some(GroupId(group)),
                _ => None,
            };
            let object = (group, self.places.get(&index).copied());
            objects.entry(object).or_default().push(operation.clone());
        }
        for ((group, place), history) in objects {
            let first = place.map_or(0, |(.., first)| first);
            match group {
                None => self.check_object(GroupId::METADATA, &Streams, &history)?,
                Some(group) if self.unsure.contains(&group) => {}
                Some(group) => self.check_object(group, &Appends { first }, &history)?,
            }
        }
        Ok(())
    }

    fn check_object<M>(
        &mut self,
        group: GroupId,
        model: &M,
        history: &[Operation<Asked, Told>],
    ) -> Result<(), Violation>
    where
        M: Model<Asked = Asked, Told = Told>,
    {
        match linear::check(model, history, BUDGET) {
            Finding::Linearizable => {
                self.checked += history.len() as u64;
                Ok(())
            }
            Finding::Undecided => Ok(()),
            Finding::Stuck { longest, stuck } => {
                let text = format!(
                    "no order of {} operations explains {:?}; {longest} have a place ({})",
                    history.len(),
                    history.get(stuck),
                    show_group(group)
                );
                Err(Violation::new("O8 linearizability", group, text))
            }
        }
    }
}

/// Streams by id; names are unique and ids the lowest free ones.
struct Streams;

impl Model for Streams {
    type State = BTreeMap<u32, String>;
    type Asked = Asked;
    type Told = Told;

    fn initial(&self) -> Self::State {
        BTreeMap::new()
    }

    fn step(&self, state: &Self::State, asked: &Asked, told: Option<&Told>) -> Option<Self::State> {
        let mut after = state.clone();
        let result = match asked {
            Asked::CreateStream { name } if state.values().any(|known| known == name) => {
                Told::Refused(STREAM_EXISTS)
            }
            Asked::CreateStream { name } => {
                let id = (0..).find(|id| !state.contains_key(id))?;
                after.insert(id, name.clone());
                Told::Created(id)
            }
            Asked::DeleteStream { id } => match after.remove(id) {
                Some(_) => Told::Done,
                None => Told::Refused(STREAM_MISSING),
            },
            Asked::Append { .. } => return None,
        };
        match told {
            None => Some(after),
            Some(told) if *told == result => Some(after),
            // The refusal concerns the caller, and says nothing about the state.
            Some(Told::Refused(code)) if ![STREAM_EXISTS, STREAM_MISSING].contains(code) => {
                Some(state.clone())
            }
            Some(_) => None,
        }
    }
}

/// The next offset of a partition.
struct Appends {
    first: u64,
}

impl Model for Appends {
    type State = u64;
    type Asked = Asked;
    type Told = Told;

    fn initial(&self) -> u64 {
        self.first
    }

    fn step(&self, state: &u64, asked: &Asked, told: Option<&Told>) -> Option<u64> {
        let Asked::Append { count, .. } = asked else {
            return None;
        };
        match told {
            Some(Told::Refused(_)) => Some(*state),
            Some(Told::At(offset)) if offset != state => None,
            _ => Some(state + count),
        }
    }
}

#[cfg(test)]
mod tests;
