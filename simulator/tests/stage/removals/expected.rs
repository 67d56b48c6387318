//! What the nodes must have after the requests so far, and the comparison with what they have.

use std::collections::{BTreeMap, BTreeSet};

use biplane_journal::{DiskPath, read_file};
use biplane_partition_plane::ConsumerKey;
use biplane_partition_plane::consumer_offsets::Meaning;
use biplane_wire::{GroupId, xxh3};

use super::client::{self, PAYLOAD, Partition, Request, STALL_TIMEOUT, TIMEOUT, VICTIMS, group_of};
use crate::stage::{Stage, WAIT_TIMEOUT};

/// Messages in a full segment, with tiny limits.
const SEGMENT_MESSAGES: usize = 7;
/// Milliseconds between two comparisons while the nodes finish a removal.
const PAUSE: u64 = 250;

#[derive(Clone, Debug, Default)]
struct Content {
    messages: Vec<u128>,
    offsets: BTreeMap<ConsumerKey, u64>,
}

/// A request whose outcome the client does not know.
#[derive(Clone, Copy)]
pub(super) struct Unanswered {
    request: Request,
    message: u128,
    metadata_before: u64,
}

pub(super) struct Expected {
    durability: &'static str,
    partitions: BTreeMap<Partition, Content>,
    /// The states of the last of [`VICTIMS`] that a crash may bring back, oldest first. Only sends
    /// and offset requests add one: what metadata has committed stays.
    earlier: Vec<Content>,
    /// The messages that an answered or committed request has removed.
    removed: BTreeSet<u128>,
    /// Retention takes effect a while after its request, and every other removal at once.
    has_retention: bool,
    /// A crash has torn the unsynced writes, so an offset file may be half written.
    pub(super) has_torn_writes: bool,
}

impl Expected {
    pub(super) fn new(durability: &'static str) -> Self {
        Self {
            durability,
            partitions: BTreeMap::new(),
            earlier: Vec::new(),
            removed: BTreeSet::new(),
            has_retention: false,
            has_torn_writes: false,
        }
    }

    pub(super) fn note_synced(&mut self) {
        self.earlier.clear();
    }

    #[track_caller]
    pub(super) fn carry_out(&mut self, stage: &mut Stage, request: Request) {
        let is_done = self.attempt_within(stage, request, TIMEOUT).is_ok();
        stage.expect(is_done, &format!("{request:?} succeeds"));
    }

    pub(super) fn attempt(
        &mut self,
        stage: &mut Stage,
        request: Request,
    ) -> Result<(), Unanswered> {
        self.attempt_within(stage, request, STALL_TIMEOUT)
    }

    fn attempt_within(
        &mut self,
        stage: &mut Stage,
        request: Request,
        timeout: u64,
    ) -> Result<(), Unanswered> {
        let (message, metadata_before) = (stage.next().into(), metadata_digest(stage));
        if !request.submit(stage, self.durability, message, timeout) {
            return Err(Unanswered {
                request,
                message,
                metadata_before,
            });
        }
        self.apply(request, message);
        if self.durability == "persisted" {
            self.note_synced();
        }
        Ok(())
    }

    fn apply(&mut self, request: Request, message: u128) {
        if is_for_partition(request) {
            self.earlier
                .extend(self.partitions.get(&VICTIMS[1]).cloned());
        }
        self.has_retention |= matches!(request, Request::Expire | Request::DeleteSegment);
        let before = self.messages();
        let all = &mut self.partitions;
        let victims = all.iter_mut().filter(|(id, _)| VICTIMS.contains(id));
        let victims = victims.map(|(_, content)| content);
        match request {
            Request::CreateStream(_) | Request::CreateGroup(_) | Request::JoinGroup => {}
            Request::CreateTopic(stream) => {
                all.extend((0..2 - stream).map(|id| ((stream, id), Content::default())));
            }
            Request::CreatePartition => _ = all.insert(VICTIMS[1], Content::default()),
            Request::Send(partition) => self.content(partition).messages.push(message),
            Request::StoreOffset(partition, consumer, offset) => {
                let key = ConsumerKey::Consumer(consumer);
                self.content(partition).offsets.insert(key, offset);
            }
            Request::StoreGroupOffset(partition, offset) => {
                let key = ConsumerKey::Group(0);
                self.content(partition).offsets.insert(key, offset);
            }
            Request::DeleteStream | Request::DeleteTopic => {
                all.retain(|id, _| !VICTIMS.contains(id))
            }
            Request::DeletePartition => _ = all.remove(&VICTIMS[1]),
            Request::DeleteGroup => {
                victims.for_each(|content| _ = content.offsets.remove(&ConsumerKey::Group(0)));
            }
            Request::DeleteOffset => {
                let key = ConsumerKey::Consumer(1);
                self.content(VICTIMS[1]).offsets.remove(&key);
            }
            Request::DeleteSegment => {
                self.content(VICTIMS[1]).messages.drain(..SEGMENT_MESSAGES);
            }
            Request::Purge => victims.for_each(|content| *content = Content::default()),
            Request::Expire => victims.for_each(|content| content.messages.clear()),
        }
        self.removed.extend(&before - &self.messages());
    }

    fn messages(&self) -> BTreeSet<u128> {
        let contents = self.partitions.values();
        contents.flat_map(|it| it.messages.clone()).collect()
    }

    fn content(&mut self, partition: Partition) -> &mut Content {
        self.partitions.get_mut(&partition).expect("it exists")
    }

    /// After a restart: takes over which of the permitted outcomes the cluster has chosen. Returns
    /// the unanswered request if it has to be repeated.
    pub(super) fn learn_outcomes(
        &mut self,
        stage: &mut Stage,
        unanswered: Option<Unanswered>,
    ) -> Option<Request> {
        let mut repeated = None;
        if let Some(it) = unanswered {
            if is_for_partition(it.request) || metadata_digest(stage) != it.metadata_before {
                self.apply(it.request, it.message);
            } else {
                repeated = Some(it.request);
            }
        }
        let earlier = std::mem::take(&mut self.earlier);
        if !earlier.is_empty() {
            let served = (0..10).find_map(|_| client::poll(stage, 0, VICTIMS[1]));
            let offsets = offsets_of(stage, 0, VICTIMS[1]);
            // Older messages may still be on their way out.
            let is_kept = |content: &Content| {
                let newest = served.as_ref().and_then(|served| served.last());
                content.messages.last() == newest && content.offsets == offsets
            };
            if let Some(content) = earlier.into_iter().rfind(is_kept) {
                *self.content(VICTIMS[1]) = content;
            }
        }
        repeated
    }

    /// Every node serves exactly what is expected, and soon has nothing else on its disk.
    #[track_caller]
    pub(super) fn check(&self, stage: &mut Stage) {
        let mut verdict = Ok(());
        for _ in 0..WAIT_TIMEOUT / PAUSE {
            verdict = (0..stage.replicas).try_for_each(|node| self.compare(stage, node));
            if verdict.is_ok() {
                return;
            }
            stage.play.run(PAUSE);
        }
        stage.expect(false, &verdict.unwrap_err());
    }

    fn compare(&self, stage: &mut Stage, node: u8) -> Result<(), String> {
        for (partition, content) in &self.partitions {
            let served = client::poll(stage, node, *partition).ok_or("polls are answered")?;
            let offsets = offsets_of(stage, node, *partition);
            let what = format!("n{node} {partition:?} has {content:?}, not {served:?} {offsets:?}");
            let serves_removed = served.iter().any(|id| self.removed.contains(id));
            stage.expect(self.has_retention || !serves_removed, &what);
            if served != content.messages || offsets != content.offsets {
                return Err(what);
            }
        }
        for (name, _) in stage.play.files(node) {
            let path = DiskPath::new(&name).expect("it is on the disk");
            let bytes = read_file(stage.play.disk(node), &path, u64::MAX);
            let bytes = bytes.expect("no damage").expect("it is listed");
            self.judge_file(&name, bytes.as_bytes())
                .map_err(|fault| format!("n{node} has no {name}, which {fault}"))?;
        }
        Ok(())
    }

    fn judge_file(&self, name: &str, bytes: &[u8]) -> Result<(), &'static str> {
        // These logs are bounded, and drop old records when they need the space.
        let is_log =
            name.starts_with("commits/") || self.has_retention && name.ends_with("/prepares.wal");
        let parts: Vec<&str> = name.split('/').collect();
        if let [
            "streams",
            stream,
            "topics",
            "0",
            "partitions",
            folder,
            rest @ ..,
        ] = &parts[..]
        {
            let partition = stream.parse().ok().zip(folder.parse().ok());
            let content = partition.and_then(|it| self.partitions.get(&it));
            let key = match rest {
                ["offsets", "consumers", id] => id.parse().ok().map(ConsumerKey::Consumer),
                ["offsets", "groups", id] => id.parse().ok().map(ConsumerKey::Group),
                _ => None,
            };
            let key = key.filter(|key| is_of_client(*key));
            // A start quarantines the bytes that it cuts from a torn segment, and a copy of a torn
            // offset file.
            let is_torn_copy = folder.contains(".fenced.")
                && (rest[0].contains(".log.")
                    || self.has_torn_writes && rest[0].starts_with("offsets-"));
            match content {
                None if !is_torn_copy => return Err("belongs to no partition"),
                Some(content) if key.is_some_and(|key| !content.offsets.contains_key(&key)) => {
                    return Err("is of a deleted offset");
                }
                _ => {}
            }
        } else if name.starts_with("kept-writes/") {
            return Err("belongs to no partition");
        }
        if !is_log && message_ids(bytes).any(|id| self.removed.contains(&id)) {
            return Err("has removed messages");
        }
        Ok(())
    }
}

fn is_for_partition(request: Request) -> bool {
    use Request::{DeleteOffset, Send, StoreOffset};
    matches!(request, Send(_) | StoreOffset(..) | DeleteOffset)
}

fn offsets_of(stage: &Stage, node: u8, partition: Partition) -> BTreeMap<ConsumerKey, u64> {
    let machine = stage.play.machine(node).expect("it runs");
    let offsets = machine.consumer_offsets(group_of(partition));
    offsets
        .into_iter()
        .filter(|it| is_of_client(it.0))
        .collect()
}

/// A purge stores its start, and "nothing read yet" for each group.
fn is_of_client(key: ConsumerKey) -> bool {
    key.meaning() == Meaning::LastRead
}

/// Changes with each request to the metadata group, and not with logins.
fn metadata_digest(stage: &Stage) -> u64 {
    let node = stage.leader(GroupId::METADATA).unwrap_or(0);
    let state = stage.play.machine(node).unwrap().metadata().unwrap();
    let streams = state.streams();
    let groups = streams.topic_by_id(0, 0).map(|topic| topic.groups().len());
    let topology = Vec::from_iter(state.topology());
    xxh3(format!("{} {groups:?} {topology:?}", streams.by_id().len()).as_bytes())
}

fn message_ids(bytes: &[u8]) -> impl Iterator<Item = u128> {
    let payloads = bytes.windows(PAYLOAD.len() + 8);
    let digits = payloads.filter_map(|payload| payload.strip_prefix(PAYLOAD.as_bytes()));
    digits.filter_map(|digits| str::from_utf8(digits).ok()?.parse().ok())
}
