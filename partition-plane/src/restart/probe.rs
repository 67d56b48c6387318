//! The cold-start probe. After a restart of all replicas none has a log, and their segments may
//! end at different offsets (chapter 04 section 5.4, chapter 06 section 18).
//!
//! With the `replicated` policy a log lives in memory. When a quorum lost it, the view that starts
//! has an empty log and its primary assigns offsets where its own segments end, which may be below
//! what another replica still has on disk. So such a primary probes its peers first: it asks each
//! for a state transfer and takes the state of one whose segments reach further. Until then it
//! takes no requests. A backup in the same place offers what it has, although it leads nothing: no
//! log contradicts it.
//!
//! A peer serves few groups at once and has to hash what it offers, and all groups of a node probe
//! together. So "not now" is no answer: a backup asks until it is told, and a primary for as long
//! as a connected peer says that it has more (see [`super::extents`]). An older node, which does
//! not say, gets some seconds. A peer that has nothing at all says so for good.
//!
//! The same holds where the log is not lost but ends before the segments do: its last operations
//! were in the memory of a quorum alone. Replicas that never had them cannot know, so a backup that
//! its primary probes compares in turn.
//!
//! Of tens of thousands of partitions that were restarted together most are dormant. They probe
//! later: when a client request depends on it, when a peer probes, which is how one with files
//! makes itself known, and in any case after a while. The first request waits for that probe.

use biplane_state_transfer::{Ended, artifact_kind};
use biplane_vsr as vsr;
use biplane_wire::{
    Manifest, ManifestEntry, Op, ReplicaId, StateTransferTargetHeader, Typed, View,
};

use super::extents::Extents;
use crate::log::partition::Partition;
use crate::node::context::{Context, NEVER};
use crate::node::reasons::Divergence;
use crate::transfer::pull::Transfer;

/// Ticks one peer has to answer, and between two rounds.
const TIMEOUT: u64 = 50;
/// Ticks until a peer is asked again whose state the node had no capacity to take.
const PAUSE: u64 = 10;
/// Rounds of a primary over all peers: the first may find them between two views.
const ROUNDS: u32 = 3;
/// Rounds of a primary that a peer has told to come back, and of a backup, which asks the primary
/// alone and finds it probing itself.
const ROUNDS_PUT_OFF: u32 = 20;
/// Rounds of a primary that has a log. A peer with more messages offers them only once it has
/// applied that log, for which it may need this primary's state.
const ROUNDS_WITH_LOG: u32 = 120;
/// Longest pause of a backup that is told to come back, in ticks.
const PAUSE_MAX: u64 = 6_000;
/// Rounds of a dormant backup, each twice as long as the one before, and ticks of the first: there
/// may be thousands of them.
const DORMANT_ROUNDS: u32 = 3;
const DORMANT_TIMEOUT: u64 = 100;
/// Ticks after which a dormant replica probes of its own accord, and over how many more of them
/// those of a node are spread.
const LATER: u64 = 3_000;
const LATER_SPREAD: u64 = 6_000;

/// The probe of one group.
#[derive(Debug, Default)]
pub(crate) struct Probe {
    stage: Stage,
    /// This replica was opened on files of an earlier run, without a log, or follows one that was,
    /// and no log has said yet where the messages end.
    is_in_doubt: bool,
    /// Head of the log when the primary probed this backup: it may have messages that no operation
    /// up to here tells of.
    silent_through: Op,
    /// A peer of this round said that it cannot answer now, and how many have nothing.
    is_put_off: bool,
    empty_peers: u8,
    /// The probe was left for later and has begun since: requests wait for its end.
    is_late: bool,
    /// The view in which the replica was opened.
    opened_in: View,
    extents: Extents,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Stage {
    #[default]
    NotNeeded,
    /// The log has ops that are not here yet. They may turn out to say nothing of messages.
    Waiting,
    /// Peers are asked when there is a reason, or at this tick.
    Later(u64),
    /// Peers are asked one after the other. The one that was `asked` last has `until` then; the
    /// next round begins then.
    Asking { turn: Turn, until: u64, asked: bool },
    /// A peer has more: its state is being taken. If that fails, this turn is next.
    Taking(Turn),
    /// A primary took a peer's log, or a peer came late. From this replica on peers are asked only
    /// so that they probe now, and not some time later or never.
    Telling(u8),
}

/// The replica that is asked next, and the round.
type Turn = (u8, u32);

/// What the group has to do for its probe on a tick.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ProbeTick {
    Wait,
    /// Flush, since it is the segments that are compared.
    Flush,
    /// Cancel the transfer.
    Cancel,
    /// Ask [`Probe::next_peer`], after a cancel of the transfer if this says so.
    Next {
        cancels: bool,
    },
}

impl Stage {
    fn asking(turn: Turn, until: u64) -> Self {
        let asked = false;
        Self::Asking { turn, until, asked }
    }
}

impl Probe {
    /// Of a replica that was opened in this view without its log.
    pub(crate) fn in_doubt(opened_in: View) -> Self {
        Self {
            is_in_doubt: true,
            opened_in,
            ..Self::default()
        }
    }

    /// The tick by which the probe goes on, unless an answer comes first.
    pub(crate) fn wake(&self) -> u64 {
        match self.stage {
            Stage::NotNeeded => NEVER,
            Stage::Later(until) | Stage::Asking { until, .. } => until,
            Stage::Waiting | Stage::Taking(_) | Stage::Telling(_) => 0,
        }
    }

    /// Whether peers are being asked.
    pub(crate) fn is_under_way(&self) -> bool {
        matches!(self.stage, Stage::Asking { .. } | Stage::Taking(_))
    }

    /// Whether they are, or will be.
    pub(crate) fn is_pending(&self) -> bool {
        matches!(self.stage, Stage::Later(_)) || self.is_under_way()
    }

    /// Whether requests are parked for a probe that was left for later.
    pub(crate) fn parks_requests(&self) -> bool {
        matches!(self.stage, Stage::Later(_)) || self.is_late && self.is_under_way()
    }

    /// Says once that such a probe is over.
    pub(crate) fn take_end(&mut self) -> bool {
        !self.is_under_way() && std::mem::take(&mut self.is_late)
    }

    /// Whether requests are rejected: for the probe, or for the flush that comes before it.
    pub(crate) fn blocks_requests(&self, part: &Partition) -> bool {
        let is_next = self.stage == Stage::Waiting && self.silent_through >= part.replica.op_head();
        is_next && has_no_messages_left(part) || self.is_pending()
    }

    /// Whether a peer may yet turn out to have more messages. Apache Iggy puts the question off for
    /// ever where it has no log, so a probe that goes on for long does not count.
    pub(crate) fn is_comparing(&self, part: &Partition, is_dormant: bool) -> bool {
        match self.stage {
            Stage::Asking { turn, .. } => {
                let rounds = if is_dormant { 2 } else { ROUNDS_PUT_OFF };
                turn.1 < rounds || !self.extents.longer().is_empty() || lags_peers(part)
            }
            Stage::Waiting | Stage::Taking(_) => true,
            Stage::NotNeeded | Stage::Later(_) | Stage::Telling(_) => false,
        }
    }

    /// No log says where the messages end. Consumer offsets that came since say nothing of the
    /// messages below them, and a log that lost its last operations ends before they do: peers may
    /// have more, or less.
    pub(crate) fn is_open_ended(&self, part: &Partition) -> bool {
        self.is_in_doubt
            && !part.state.is_diverged
            && part.is_flushed()
            && (has_empty_log(part) || has_no_messages_left(part))
    }

    /// A state of the log was installed, or all messages were purged: from here on repair and
    /// refused stamps tell when something is missing.
    pub(crate) fn end_doubt(&mut self) {
        self.is_in_doubt = false;
    }

    /// The batch at `op` ends where the messages do, or continues them.
    pub(crate) fn on_batch(&mut self, op: Op) {
        self.is_in_doubt &= op <= self.silent_through;
    }

    /// This replica started a view with its own log, and peers that joined without one may have
    /// stored messages of later ops.
    pub(crate) fn doubt_end_of_log(&mut self, part: &Partition) {
        (self.is_in_doubt, self.silent_through) = (true, part.replica.op_head());
    }

    /// The replica entered a view as primary or as backup, or left one.
    pub(crate) fn begin(
        &mut self,
        part: &Partition,
        transfer: &Transfer,
        is_dormant: bool,
        cx: &Context,
    ) {
        self.stage = match self.is_open_ended(part) {
            _ if !cx.is_replicated() => Stage::NotNeeded,
            // A view change does not stop an install, and what it brings is what was probed for.
            true if transfer.is_installing() => Stage::Taking((0, 0)),
            true if is_dormant => Stage::Later(cx.now + LATER + part.jitter(LATER_SPREAD)),
            true => Stage::asking((0, 0), cx.now),
            false => self.with_log(part),
        };
        (self.empty_peers, self.extents) = (0, Extents::default());
    }

    /// There is a log: whether that ends the probe, or only what comes of it will tell.
    fn with_log(&self, part: &Partition) -> Stage {
        match self.is_in_doubt && part.replica.is_normal() {
            true => Stage::Waiting,
            false => Stage::NotNeeded,
        }
    }

    /// There is a reason to probe now, if that was left for later.
    pub(crate) fn hasten(&mut self, part: &Partition, now: u64) {
        if let Stage::Later(_) = self.stage {
            self.stage = match self.is_open_ended(part) {
                true => Stage::asking((0, 0), now),
                false => Stage::NotNeeded,
            };
            self.is_late = true;
        }
    }

    /// A peer asks for state; `true` when it is put off because it may have more than this primary.
    pub(crate) fn on_asked(
        &mut self,
        peer: ReplicaId,
        part: &mut Partition,
        cx: &mut Context,
    ) -> bool {
        self.hasten(part, cx.now);
        let replica = &part.replica;
        let is_primary = replica.is_normal() && !replica.leads() && peer == replica.primary();
        // The primary probes: its messages may reach further than its log, which is all that this
        // backup has.
        if is_primary
            && !part.state.persisted
            && cx.is_replicated()
            && !vsr::mutated!(LookNotFollowed)
        {
            if has_empty_log(part) && replica.view() > self.opened_in {
                // The group begins anew, and these messages may be the most that are left.
                part.end_divergence();
            }
            if !self.is_in_doubt || self.stage == Stage::NotNeeded {
                self.stage = Stage::Waiting;
            }
            self.doubt_end_of_log(part);
        }
        // A peer that was down during the probe is compared now: while the log has no messages, the
        // primary can still take the longer run.
        let is_open = part.replica.leads() && self.is_open_ended(part) && !self.is_pending();
        if !is_open || self.extents.is_compared(peer) {
            return false;
        }
        match self.extents.longer().contains(peer) {
            true => (self.stage, self.is_late) = (Stage::asking((0, 0), cx.now), true),
            false => self.extents.ask(part, peer, cx),
        }
        true
    }

    /// A replica is sent `StartView` after this primary has probed, because it asked or spoke in an
    /// older view. It would take the end of the log for the end of the messages, so it is made to
    /// compare. A dormant one would put that off.
    pub(crate) fn on_start_view_sent(&mut self, part: &Partition) {
        let tells = matches!(self.stage, Stage::NotNeeded | Stage::Telling(_))
            && part.replica.leads()
            && self.is_open_ended(part)
            && part.segments.next_offset() > 0;
        if tells && !vsr::mutated!(LatecomerUntold) {
            self.stage = Stage::Telling(0);
        }
    }

    pub(crate) fn tick(
        &mut self,
        part: &Partition,
        transfer: &Transfer,
        is_dormant: bool,
        cx: &Context,
    ) -> ProbeTick {
        let is_busy = transfer.is_busy();
        match self.stage {
            Stage::Waiting => {
                self.begin(part, transfer, is_dormant, cx);
                if !part.is_flushed() {
                    return ProbeTick::Flush;
                }
            }
            Stage::Later(at) if cx.now >= at => self.hasten(part, cx.now),
            Stage::Taking(_) if !is_busy => self.stage = Stage::NotNeeded,
            Stage::NotNeeded | Stage::Later(_) | Stage::Taking(_) => {}
            Stage::Telling(_) => {
                let cancels = transfer.is_probing();
                return ProbeTick::Next { cancels };
            }
            Stage::Asking { asked, .. } if !self.is_open_ended(part) => {
                // A log came up by itself: repair and refused stamps decide from here on, once
                // there are messages in it.
                self.stage = self.with_log(part);
                if asked && is_busy {
                    return ProbeTick::Cancel;
                }
            }
            Stage::Asking { until, asked, .. } => {
                // A refusal schedules another attempt; here the next peer is asked instead.
                if cx.now >= until || asked && (!is_busy || transfer.puller().is_scheduled()) {
                    return ProbeTick::Next { cancels: is_busy };
                }
            }
        }
        ProbeTick::Wait
    }

    /// Moves on by one replica; the peer whose offer is to be asked for, if any.
    pub(crate) fn next_peer(
        &mut self,
        part: &Partition,
        transfer: &Transfer,
        is_dormant: bool,
        cx: &mut Context,
    ) -> Option<ReplicaId> {
        let (count, leads) = (cx.identity.replica_count, part.replica.leads());
        let is_there = |peer| peer != cx.identity.replica && !cx.absent.contains(peer);
        let (next, round) = match self.stage {
            // Being asked makes a peer probe; what it answers changes nothing.
            Stage::Telling(next) if next < count && leads && !transfer.is_busy() => {
                self.stage = Stage::Telling(next + 1);
                return is_there(ReplicaId(next)).then_some(ReplicaId(next));
            }
            Stage::Asking { turn, .. } => turn,
            _ => {
                self.stage = Stage::NotNeeded;
                return None;
            }
        };
        // Where nothing was ever written, no primary will ever have anything to offer.
        let timeout = match !leads && is_dormant {
            true => DORMANT_TIMEOUT << round.min(DORMANT_ROUNDS),
            false => TIMEOUT,
        };
        if next >= count {
            let round = round + 1;
            // Writes wait for a primary, so only a backup slows down.
            let late = if leads {
                1
            } else {
                round.saturating_sub(ROUNDS_PUT_OFF).max(1)
            };
            let until = cx.now + (timeout * u64::from(late)).min(PAUSE_MAX);
            self.stage = match round < self.end_round(round, part, is_dormant, cx) {
                true => Stage::asking((0, round), until),
                false => Stage::NotNeeded,
            };
            return None;
        }
        let peer = ReplicaId(next);
        let asked = is_there(peer) && (leads || peer == part.replica.primary());
        let (turn, until) = ((next + 1, round), cx.now + if asked { timeout } else { 0 });
        self.stage = Stage::Asking { turn, until, asked };
        // Where nothing was ever written, the first answers say so.
        if asked && (round > 0 || !is_dormant) {
            self.extents.ask(part, peer, cx);
        }
        asked.then_some(peer)
    }

    /// Every peer had its turn: how many rounds their answers call for.
    fn end_round(&mut self, rounds: u32, part: &Partition, is_dormant: bool, cx: &Context) -> u32 {
        let leads = part.replica.leads();
        let is_put_off = std::mem::take(&mut self.is_put_off);
        let others = if leads {
            cx.identity.replica_count - 1
        } else {
            1
        };
        let is_longest = leads && self.extents.shorter().len() >= others;
        if std::mem::take(&mut self.empty_peers) >= others || is_longest {
            return 0;
        }
        if leads && rounds >= ROUNDS_WITH_LOG && !has_empty_log(part) {
            self.extents.pass_over_all();
            return 0;
        }
        match (leads, is_put_off) {
            _ if !self.extents.longer().minus(cx.absent).is_empty() => u32::MAX,
            (false, _) if is_put_off || lags_peers(part) => u32::MAX,
            (true, false) => ROUNDS,
            (false, _) if is_dormant => DORMANT_ROUNDS,
            _ => ROUNDS_PUT_OFF,
        }
    }

    /// Takes a peer's answer about its extent; `false` when the frame is something else.
    pub(crate) fn take_answer(
        &mut self,
        header: &StateTransferTargetHeader,
        part: &Partition,
        now: u64,
    ) -> bool {
        self.extents.take_answer(header, part, now)
    }

    /// Whether an awaited descriptor goes to the puller. The longer chain ends in a later segment,
    /// or further in the same one. A backup that has more than its primary, which probed before it
    /// answered, has what no quorum will ever have: it has diverged.
    pub(crate) fn judge_offer(
        &mut self,
        target: &Typed<StateTransferTargetHeader>,
        part: &Partition,
        transfer: &mut Transfer,
        cx: &mut Context,
    ) -> Result<bool, Divergence> {
        let Stage::Asking { turn, .. } = self.stage else {
            return Ok(!matches!(self.stage, Stage::Telling(_)));
        };
        let (header, leads) = (target.header(), part.replica.leads());
        let (peer, view) = (header.frame.replica(), header.frame.view());
        if !header.available() {
            if header.unavailable_transient() {
                self.is_put_off |= !leads || !self.extents.shorter().contains(peer);
            } else if header.commit_max() == Op::ZERO && view == part.replica.view() {
                // It has nothing in this view, knows of no log, and probes for nothing itself:
                // asked again it would say the same.
                self.empty_peers += 1;
                self.extents.note_no_more(peer);
            }
            return Ok(true);
        }
        let Some(entry) = last_segment(target.body()) else {
            self.extents.note_no_more(peer);
            return Ok(false);
        };
        let last = part.stored_segments().next_back();
        let ours = last.map_or((0, 0), |segment| (segment.start, segment.size));
        let theirs = (entry.frontier, entry.length);
        // Of a peer that was in an earlier view: what it has by now, or probes for, may be more.
        let is_late = view < part.replica.view();
        let again = (turn.0.saturating_sub(1), turn.1 + u32::from(is_late));
        if theirs > ours && !is_late && transfer.reserve(cx) {
            self.stage = Stage::Taking(again);
            return Ok(true);
        }
        if theirs > ours || is_late && !leads {
            // To pass this peer over would be to assign offsets over what it has.
            self.stage = Stage::asking(again, cx.now + PAUSE);
        } else if leads {
            // A primary that has more keeps it.
            self.extents.note_no_more(peer);
        } else {
            self.stage = Stage::NotNeeded;
            let digest = last.and_then(|segment| segment.digest);
            if theirs < ours || digest.is_some_and(|digest| digest != entry.checksum) {
                return Err(Divergence::OtherSegments { ours, theirs });
            }
        }
        Ok(false)
    }

    /// Whether taking this descriptor would bring files. A peer that is merely probed and has no
    /// messages either brings none.
    pub(crate) fn brings_files(&self, target: &Typed<StateTransferTargetHeader>) -> bool {
        let has_messages = || last_segment(target.body()).is_some_and(|entry| entry.length > 0);
        target.header().available()
            && (!matches!(self.stage, Stage::Asking { .. }) || has_messages())
    }

    /// A transfer ended. One that did not bring what a peer has is tried again; a peer that had
    /// no time for it does not use up the rounds.
    pub(crate) fn on_transfer_ended(&mut self, outcome: Ended, leads: bool, now: u64) {
        let Stage::Taking((next, round)) = self.stage else {
            return;
        };
        self.stage = match outcome {
            // Another peer may have more still.
            Ended::Installed if leads && self.is_in_doubt => {
                self.extents = Extents::default();
                Stage::asking((0, 0), now)
            }
            Ended::Installed if leads => Stage::Telling(next + 1),
            Ended::Installed => Stage::NotNeeded,
            Ended::Refused => Stage::asking((next, round), now + PAUSE),
            Ended::Abandoned | Ended::Failed | Ended::Cancelled => {
                Stage::asking((next, round + 1), now + PAUSE)
            }
        };
    }
}

/// Nothing of a log is known here, neither entries nor a commit point.
pub(crate) fn has_empty_log(Partition { replica, .. }: &Partition) -> bool {
    replica.is_normal() && replica.op_head().max(replica.commit_max()) == Op::ZERO
}

/// The log has no hole above what is applied, and no messages there.
fn has_no_messages_left(Partition { replica, state, .. }: &Partition) -> bool {
    let mut open = replica.commit_min().0 + 1..=replica.op_head().max(replica.commit_max()).0;
    replica.is_normal()
        && state.unapplied.last_next().is_none()
        && open.all(|op| replica.log().contains(Op(op)))
}

/// Whether a peer said that it has more messages than this amnesic replica has by now.
fn lags_peers(part: &Partition) -> bool {
    part.state.committed_next < part.replica.extent_of_peers()
}

/// The segment an offer ends with.
fn last_segment(manifest: &[u8]) -> Option<ManifestEntry> {
    let is_segment = |entry: &ManifestEntry| entry.kind == artifact_kind::SEGMENT_LOG;
    let manifest = Manifest::decode(manifest).ok()?;
    manifest
        .iter()
        .filter(is_segment)
        .max_by_key(|it| it.frontier)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::testing::partition;

    #[test]
    fn a_dormant_primary_probes_on_demand_and_gives_silent_peers_a_few_rounds() {
        let (part, mut cx) = partition(3);
        let (transfer, mut probe) = (Transfer::new(&part, &cx), Probe::in_doubt(View(0)));
        cx.absent.insert(ReplicaId(2));
        probe.begin(&part, &transfer, true, &cx);
        assert!(probe.wake() >= LATER && probe.parks_requests());
        probe.hasten(&part, cx.now);
        let mut asked = Vec::new();
        while !probe.take_end() {
            assert!(probe.blocks_requests(&part));
            asked.extend(probe.next_peer(&part, &transfer, true, &mut cx));
        }
        assert_eq!(asked, [ReplicaId(1); ROUNDS as usize]);
        assert!(probe.wake() == NEVER && !probe.blocks_requests(&part));
    }
}
