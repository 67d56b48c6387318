//! O37: a partition converts to `persisted` only at a switch marker that is certain to survive, and
//! no op above that marker relies on memory.
//!
//! It judges frames, disk requests and durable bytes, and decodes them itself. Whether a send that
//! was acknowledged afterwards survives is then the business of O4, O5, O10 and O21.

use std::collections::{BTreeMap, BTreeSet};

use biplane_journal::{DiskOp, DiskPath};
use biplane_vsr::Durability;
use biplane_wire::marks::{Mark, QueryNonce};
use biplane_wire::{
    Checksum, ClientId, Command, GroupId, Message, Op, Operation, PrepareHeader, PrepareOkHeader,
    RequestStateTransferHeader, StateTransferTargetHeader, View,
};

use super::{GroupKey, Look, Violation, view_change_quorum};
use crate::disk::VirtualDisk;
use crate::machine::GroupFacts;

const NAME: &str = "O37 conversion";
/// The request number of a switch marker.
const SWITCH: u64 = (1 << 63) + 2;
/// The kinds of notices that say that the marker is synced, and that it is chosen.
const SYNCED: u8 = 2;
const CHOSEN: u8 = 3;

#[derive(Debug, Default)]
pub(crate) struct Conversions {
    /// The identities of all switch markers that were sent.
    markers: BTreeSet<Checksum>,
    /// The nodes whose disks had the marker at an op as their position in a view.
    synced: BTreeMap<(GroupKey, Op, View), BTreeSet<u8>>,
    /// The op at which a partition was converted.
    chosen: BTreeMap<GroupKey, Op>,
    /// The last query for positions of each node and group, by its id.
    queries: BTreeMap<(u8, GroupId), u32>,
    /// Conversions of a replica, and frames above their markers.
    pub checked: u64,
}

pub(crate) fn is_switch(header: &PrepareHeader) -> bool {
    header.client() == ClientId(u128::MAX) && header.request().0 == SWITCH
}

fn file(facts: &GroupFacts, name: &str) -> DiskPath {
    facts.superblock.join(name).expect("letters")
}

fn number<const N: usize>(bytes: &[u8], at: usize) -> Option<u64> {
    let field: &[u8; N] = bytes.get(at..)?.first_chunk()?;
    Some(field.iter().rfold(0, |sum, it| sum << 8 | u64::from(*it)))
}

/// Returns the view and the op of every entry in a `checkpoints` file.
fn positions(mut bytes: &[u8]) -> impl Iterator<Item = (View, Op)> {
    std::iter::from_fn(move || {
        let len = number::<8>(bytes, 0).filter(|len| *len > 0)?;
        let position = (
            View(number::<4>(bytes, 12)? as u32),
            Op(number::<8>(bytes, 24)?),
        );
        // The length omits the checksum.
        bytes = bytes.get(len as usize..)?.get(8..)?;
        Some(position)
    })
}

/// What the file `durability` of a converted folder says about the replica's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConvertedLog {
    Discarded,
    Continued,
    /// The replica has missed the switch marker.
    Missed,
}

impl ConvertedLog {
    pub(crate) fn read(disk: &VirtualDisk, facts: &GroupFacts) -> Option<Self> {
        let (bytes, _) = disk.durable(&file(facts, "durability"))?;
        Some(match number::<8>(bytes, 16) {
            Some(1) => Self::Continued,
            Some(2) => Self::Missed,
            _ => Self::Discarded,
        })
    }
}

fn has_memory_log(look: Look<'_>, group: GroupId) -> bool {
    let policy = |it| look.machine.map(|machine| machine.durability(group, it));
    [Operation::SendMessages, Operation::StoreConsumerOffset].map(policy)
        == [Some(Durability::Memory); 2]
}

fn require(holds: bool, look: Look<'_>, group: GroupId, text: &str) -> Result<(), Violation> {
    let violation = || Violation::new(NAME, group, format!("n{} {text}", look.node));
    holds.then_some(()).ok_or_else(violation)
}

impl Conversions {
    /// Judges a frame that a node sends to the node `to`.
    pub(crate) fn send(
        &mut self,
        look: Look<'_>,
        to: u8,
        frame: &Message,
    ) -> Result<(), Violation> {
        match frame.command() {
            Command::Prepare => self.prepare(look, frame.header()),
            Command::PrepareOk => self.acknowledge(look, frame.header()),
            Command::StateTransferTarget => self.answer(look, to, frame.header()),
            Command::RequestStateTransfer => {
                let request: &RequestStateTransferHeader = frame.header();
                if Mark::of(frame.header_bytes()) == Some(Mark::Positions) {
                    let id = QueryNonce::decode(request.nonce()).id;
                    self.queries.insert((look.node, request.group()), id);
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn prepare(&mut self, look: Look<'_>, header: &PrepareHeader) -> Result<(), Violation> {
        let group = header.group();
        if is_switch(header) {
            self.markers.insert(header.frame.checksum());
        }
        let is_own =
            |it: &biplane_vsr::Replica| it.is_primary() && it.view() == header.frame.view();
        let is_above =
            self.markers.contains(&header.parent()) && look.replica(group).is_some_and(is_own);
        let text = "prepares an op above a switch marker in memory";
        require(!is_above || !has_memory_log(look, group), look, group, text)
    }

    fn acknowledge(&mut self, look: Look<'_>, header: &PrepareOkHeader) -> Result<(), Violation> {
        let group = header.group();
        let is_above = look.open(group).is_some_and(|(replica, facts)| {
            let chosen = self.chosen.get(&GroupKey::of(group, &facts));
            // A log that the group has lost may be longer, and has no such marker.
            chosen.is_some_and(|op| {
                let marker = replica.log().header(*op).or(replica.applied_header());
                header.op() > *op && marker.is_some_and(is_switch)
            })
        });
        self.checked += u64::from(is_above);
        let text = "acknowledges an op above the switch marker from memory";
        require(!is_above || !has_memory_log(look, group), look, group, text)
    }

    fn answer(
        &mut self,
        look: Look<'_>,
        to: u8,
        header: &StateTransferTargetHeader,
    ) -> Result<(), Violation> {
        let (group, nonce) = (header.group(), header.nonce());
        let Some((_, facts)) = look.open(group).filter(|_| !group.is_metadata()) else {
            return Ok(());
        };
        let key = GroupKey::of(group, &facts);
        if Mark::Conversion.is_in(nonce) {
            match (nonce >> 64) as u8 {
                SYNCED => {}
                CHOSEN => return self.choose(look, key, header.commit_max()),
                _ => return Ok(()),
            }
            let position = (header.frame.view(), header.commit_max());
            let synced = self
                .synced
                .entry((key, position.1, position.0))
                .or_default();
            let durable = look.disk.durable(&file(&facts, "checkpoints"));
            let is_durable = durable.is_some_and(|it| positions(it.0).any(|it| it == position));
            let text = "says that it has synced a position which its disk lacks";
            // Damage may come after the first notice.
            return require(!synced.insert(look.node) || is_durable, look, group, text);
        }
        let is_position = self.queries.get(&(to, group)) == Some(&QueryNonce::decode(nonce).id);
        let is_offer = header.available()
            && Mark::MemoryLog.is_in(nonce)
            && self
                .chosen
                .get(&key)
                .is_some_and(|op| header.commit_op() > *op);
        let is_converted = self.chosen.contains_key(&key) && !has_memory_log(look, group);
        let text = "is converted, and gives its position or its state to a log in memory";
        require(
            !(is_converted && (is_position || is_offer)),
            look,
            group,
            text,
        )
    }

    /// Judges a disk request.
    pub(crate) fn write(&mut self, look: Look<'_>, op: &DiskOp) -> Result<(), Violation> {
        if op.path().name() != "durability" {
            return Ok(());
        }
        let mut open = look.open_groups();
        let found = open.find(|(.., facts)| file(facts, "durability") == *op.path());
        match found.and_then(|(key, replica, _)| Some((key, replica.applied_header()?))) {
            Some((key, marker)) if is_switch(marker) => self.choose(look, key, marker.op()),
            _ => Ok(()),
        }
    }

    /// Judges a node that takes the marker at `op` for chosen.
    fn choose(&mut self, look: Look<'_>, key: GroupKey, op: Op) -> Result<(), Violation> {
        self.checked += 1;
        let count = look
            .replica(key.group)
            .map_or(1, |it| it.config().replica_count);
        let views = self
            .synced
            .range((key, op, View(0))..=(key, op, View(u32::MAX)));
        // The node's own notice may never have left, so it counts too.
        let others = |nodes: &BTreeSet<u8>| nodes.iter().filter(|it| **it != look.node).count();
        let most = views.map(|(_, nodes)| others(nodes)).max().unwrap_or(0);
        if most + 1 >= view_change_quorum(count) {
            self.chosen.entry(key).or_insert(op);
        }
        let text = "converts before a quorum has synced the marker in one view";
        require(self.chosen.contains_key(&key), look, key.group, text)
    }

    /// Judges a replica that has changed, or has just `opened`.
    pub(crate) fn step(
        &self,
        look: Look<'_>,
        group: GroupId,
        opened: bool,
    ) -> Result<(), Violation> {
        let open = look.open(group).filter(|_| has_memory_log(look, group));
        let Some((replica, facts)) = open else {
            return Ok(());
        };
        let is_converted = opened && look.disk.durable(&file(&facts, "durability")).is_some();
        let text = "opens a converted folder with its log in memory";
        require(!is_converted, look, group, text)?;
        let Some(marker) = replica.applied_header().filter(|it| is_switch(it)) else {
            return Ok(());
        };
        let is_in_longer_view =
            replica.is_normal() && replica.view_of_checkpoint(marker.op()).is_none();
        let text = "has applied the switch marker in memory, in a view that began above it";
        require(!is_in_longer_view, look, group, text)
    }

    /// Judges a view that has lost the committed ops above `prefix`.
    pub(crate) fn lose(&self, key: GroupKey, prefix: Op) -> Result<(), Violation> {
        match self.chosen.get(&key).filter(|op| prefix < **op) {
            Some(op) => {
                let text =
                    format!("a view has lost the marker at op {op}, at which it was converted");
                Err(Violation::new(NAME, key.group, text))
            }
            None => Ok(()),
        }
    }
}

/// Returns a topic whose conversion is unfinished on this node.
pub(crate) fn unfinished(look: Look<'_>) -> Option<String> {
    let streams = look.machine?.metadata()?.streams().by_id().values();
    let mut topics = streams.flat_map(|stream| stream.topics().values());
    let topic = topics.find(|topic| topic.options.is_converting())?;
    Some(format!(
        "n{}: topic {} is converting",
        look.node, topic.name
    ))
}
