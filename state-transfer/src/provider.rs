//! The serving side: offers for the replicas that ask, and their bytes chunk by chunk.
//!
//! One provider serves all groups of a plane. An offer belongs to a replica and the nonce of its
//! attempt: the same nonce always gets the same descriptor, because bytes of two states under
//! one nonce would only be noticed by the digest, gigabytes later. A new nonce of the same
//! replica replaces its offer.
//!
//! The owner keeps the bytes. It hands in what is in memory and reads what is in storage when
//! asked; the provider never learns what an artifact means.

mod answer;
mod gate;
mod hashing;
mod jobs;
mod offer;
mod pulled;
mod serving;
mod span;

use std::collections::{BTreeMap, BTreeSet};

use biplane_vsr::Delays;
use biplane_vsr::constants::ticks_from_secs;
use biplane_wire::{
    ClusterId, GroupId, MANIFEST_ENTRIES_MAX, Manifest, ManifestEntry, Message, Op, ReplicaId,
    RequestStateTransferHeader, View,
};

pub use self::gate::{Flush, Gate, MetadataGate, PartitionGate};
use self::hashing::{ArtifactKey, Hashes};
use self::jobs::Job;
pub use self::offer::{ArtifactSource, ArtifactSpec, OfferSpec, Ticket};
use self::offer::{ChunkLocation, Offer, Pending};
use self::pulled::Pulled;
use self::span::Span;
use crate::limits::ProvideLimits;

/// The ticks between two sweeps of unused digests.
const SWEEP_TICKS: u32 = ticks_from_secs(60) as u32;

/// The most offers that are kept while no peer pulls from them. Beyond that, the oldest is dropped.
const IDLE_OFFERS_MAX: usize = 256;

/// Sweeps after which an unused digest is forgotten.
const SWEEPS_KEPT: u64 = 10;

/// What a provider is made from.
#[derive(Clone, Copy, Debug)]
pub struct ProviderConfig {
    /// Stamped into every answer.
    pub cluster: ClusterId,
    /// This replica.
    pub replica: ReplicaId,
    /// Members of the cluster.
    pub replica_count: u8,
    /// Pacing and sizes.
    pub limits: ProvideLimits,
}

/// An effect for the owner of a provider, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProvideOutput {
    /// Send a descriptor, a refusal or a chunk.
    Send {
        /// To this replica.
        to: ReplicaId,
        /// A sealed StateTransferTarget or StateChunk.
        message: Message,
    },
    /// Read part of a stored artifact and answer with [`Provider::on_read`].
    Read {
        /// Echoed in the answer.
        token: u64,
        /// The group.
        group: GroupId,
        /// Kind of the artifact.
        kind: u8,
        /// Its frontier.
        frontier: u64,
        /// First byte.
        offset: u64,
        /// How many; exactly so many must be there.
        len: u32,
        /// Answers to reads of one lane are best given in the order in which they were asked.
        lane: Lane,
    },
}

/// What a read of the provider is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Digests of a group: a read that overtakes another is done again.
    Digests,
    /// Chunks: what comes first can be sent first.
    Chunks,
}

/// Why stored bytes can not be had.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The artifact is gone or shorter than it was. A new offer will not have it.
    #[error("the artifact changed since it was offered")]
    Changed,
    /// Storage failed.
    #[error("the artifact cannot be read")]
    Failed,
}

/// View and commit point, for answers that need nothing else.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProviderView {
    /// View of the replica.
    pub view: View,
    /// Its known commit point.
    pub commit_max: Op,
}

/// What a read was for.
#[derive(Clone, Copy, Debug)]
enum Purpose {
    Hash {
        key: ArtifactKey,
        memo: u64,
        offset: u64,
        /// The job that asked.
        job: u64,
    },
    /// Chunks in a row, the first of which is at a place, for requests of `want` bytes.
    Chunks {
        first: ChunkLocation,
        want: u32,
        ticket: Ticket,
    },
}

/// The serving side of a plane.
#[derive(Clone)]
pub struct Provider {
    config: ProviderConfig,
    offers: BTreeMap<(GroupId, ReplicaId), Offer>,
    pending: BTreeMap<(GroupId, ReplicaId), Pending>,
    /// Reads under way: how many bytes, and what for.
    reads: BTreeMap<u64, (u32, Purpose)>,
    hashes: Hashes,
    jobs: BTreeMap<GroupId, Job>,
    job_numbers: u64,
    token: u64,
    ticks: u32,
    /// The node has other work, so nothing is hashed that no peer has asked for.
    is_busy: bool,
    delays: Delays,
    /// The limit on the bytes of all offers that are read, or being read, and not sent yet.
    read_ahead_max: usize,
}

impl Provider {
    /// A provider without offers.
    #[must_use]
    pub fn new(config: ProviderConfig) -> Self {
        Self {
            config,
            offers: BTreeMap::new(),
            pending: BTreeMap::new(),
            reads: BTreeMap::new(),
            hashes: Hashes::default(),
            jobs: BTreeMap::new(),
            job_numbers: 0,
            token: 0,
            ticks: 0,
            is_busy: false,
            delays: Delays::default(),
            read_ahead_max: usize::MAX,
        }
    }

    /// Keeps offers longer by the measured link delays, and sizes chunks to the links for receivers
    /// that ask for more than [`ProvideLimits::chunk_bytes`].
    pub fn heed_delays(&mut self, delays: &Delays) {
        self.delays = *delays;
    }

    /// Limits the bytes that all offers together read before a receiver asks for them. The block
    /// with a requested chunk is always read, so a transfer never waits for another one.
    pub fn limit_read_ahead(&mut self, bytes: usize) {
        self.read_ahead_max = bytes;
    }

    /// RequestStateTransfer. A ticket asks the owner to build an offer now or soon, and to call
    /// [`Provider::offer`] or [`Provider::refuse`]; without one the request was answered, is
    /// being worked on already, or is not to be answered.
    pub fn on_request(
        &mut self,
        from: ReplicaId,
        request: &RequestStateTransferHeader,
        gate: &Gate,
        out: &mut Vec<ProvideOutput>,
    ) -> Option<Ticket> {
        let group = request.group();
        let nonce = request.nonce();
        if from == self.config.replica || from.0 >= self.config.replica_count {
            return None;
        }
        let ticket = Ticket {
            group,
            replica: from,
            nonce,
        };
        let view = gate.view();
        if let Some(transient) = gate.refusal() {
            self.send_refusal(&ticket, transient, view, out);
            return None;
        }
        let key = (group, from);
        if let Some(offer) = self.offer_of(&ticket) {
            offer.idle = 0;
            out.push(ProvideOutput::Send {
                to: from,
                message: offer.descriptor.clone(),
            });
            return None;
        }
        if self.pending_of(&ticket).is_some() {
            return None;
        }
        self.offers.remove(&key);
        self.pending.remove(&key);
        if let Some(transient) = gate.build_refusal() {
            self.send_refusal(&ticket, transient, view, out);
            return None;
        }
        let entries = Vec::new();
        let pending = Pending {
            ticket,
            view,
            spec: None,
            entries,
            hashed: 0,
            reads: false,
            ticks: 0,
        };
        self.pending.insert(key, pending);
        Some(ticket)
    }

    /// The owner built the offer. Digests that are not known are computed first, which may take
    /// reads; then the descriptor leaves.
    pub fn offer(&mut self, ticket: Ticket, spec: OfferSpec, out: &mut Vec<ProvideOutput>) {
        assert!(
            spec.commit_op <= spec.commit_max,
            "the offered op is at most commit_max"
        );
        if let Some(pending) = self.pending_of(&ticket) {
            let view = spec.view;
            let commit_max = spec.commit_max;
            pending.view = ProviderView { view, commit_max };
            pending.spec = Some(spec);
            self.build(ticket, out);
        }
    }

    /// The owner can not build the offer.
    pub fn refuse(&mut self, ticket: &Ticket, transient: bool, out: &mut Vec<ProvideOutput>) {
        if let Some(pending) = self.pending_of(ticket) {
            let view = pending.view;
            self.pending.remove(&(ticket.group, ticket.replica));
            self.send_refusal(ticket, transient, view, out);
        }
    }

    /// The answer to a [`ProvideOutput::Read`].
    pub fn on_read(
        &mut self,
        token: u64,
        result: Result<&[u8], ReadError>,
        out: &mut Vec<ProvideOutput>,
    ) {
        let Some((wanted, purpose)) = self.reads.remove(&token) else {
            return;
        };
        let result = match result {
            Ok(bytes) if bytes.len() != wanted as usize => Err(ReadError::Changed),
            other => other,
        };
        match purpose {
            Purpose::Hash {
                key,
                memo,
                offset,
                job,
            } => match result {
                Ok(bytes) => {
                    self.hashes.take(key, memo, offset, bytes);
                    self.on_hashed(key.0, job, bytes.len() as u64, out);
                }
                Err(error) => {
                    self.hashes.forget(key);
                    self.hash_failed(key.0, job, error == ReadError::Changed, out);
                }
            },
            Purpose::Chunks {
                first,
                want,
                ticket,
            } => self.on_block(&ticket, (first, want, wanted), result, out),
        }
    }

    /// One tick: offers that no peer pulls from expire, and requests that waited too long for
    /// theirs get a transient refusal. Any `load` says that the node has other work, and pauses
    /// [`Provider::hash_ahead`].
    pub fn tick(&mut self, load: Option<u64>, out: &mut Vec<ProvideOutput>) {
        let ProvideLimits {
            idle_ticks,
            served_ticks,
            build_ticks,
            ..
        } = self.config.limits;
        self.offers.retain(|_, offer| {
            offer.idle = offer.idle.saturating_add(1);
            offer.idle.saturating_sub(self.delays.catch_up)
                < if offer.finished {
                    served_ticks
                } else {
                    idle_ticks
                }
        });
        let mut late = Vec::new();
        for pending in self.pending.values_mut() {
            pending.ticks = pending.ticks.saturating_add(1);
            if pending.ticks >= build_ticks {
                late.push(pending.ticket);
            }
        }
        for ticket in late {
            self.refuse(&ticket, true, out);
        }
        self.ticks = self.ticks.wrapping_add(1);
        if self.ticks.is_multiple_of(SWEEP_TICKS) {
            self.hashes.sweep(SWEEPS_KEPT);
        }
        self.is_busy = load.is_some();
        self.tick_jobs(out);
    }

    /// The oldest artifacts of a group were removed. An offer that is being pulled stays, since its
    /// receiver may be past them; if it is not, the read fails with [`ReadError::Changed`].
    pub fn trim(&mut self, group: GroupId) {
        self.offers
            .retain(|(of, _), offer| *of != group || offer.is_served());
        self.pending.retain(|(of, _), _| *of != group);
        self.jobs.remove(&group);
        self.hashes.forget_group(group);
    }

    /// The bytes of a group changed or were removed by a purge, truncation or deletion. Its offers
    /// are dropped silently, and the next chunk request is refused.
    pub fn forget(&mut self, group: GroupId) {
        self.withdraw(group);
        self.hashes.forget_group(group);
    }

    /// The replica is no longer primary of a group. It makes no more offers, but the group's bytes
    /// are unchanged.
    pub fn withdraw(&mut self, group: GroupId) {
        self.offers.retain(|(of, _), _| *of != group);
        self.pending.retain(|(of, _), _| *of != group);
        self.jobs.remove(&group);
    }

    /// The groups that are being served: storage is read for their offers or for a puller, now or
    /// when the requester asks again.
    #[must_use]
    pub fn groups_served(&self) -> BTreeSet<GroupId> {
        let offers = self.offers.iter().filter(|(_, offer)| offer.is_served());
        let pending = self.pending.iter().filter(|(_, pending)| pending.reads);
        let jobs = self.jobs.iter().filter(|(_, job)| !job.ahead);
        let offers = offers.map(|(key, _)| key.0);
        let pending = pending.map(|(key, _)| key.0);
        offers
            .chain(pending)
            .chain(jobs.map(|(group, _)| *group))
            .collect()
    }

    /// Groups with an offer, pulled or not.
    #[must_use]
    pub fn groups_offered(&self) -> BTreeSet<GroupId> {
        self.offers.keys().map(|(group, _)| *group).collect()
    }

    /// Asserts what holds between any two calls.
    ///
    /// # Panics
    ///
    /// When it does not.
    pub fn check_invariants(&self) {
        let served = self.groups_served();
        let served_max = self.config.limits.groups_served_max.max(1) as usize;
        assert!(
            served.len() <= served_max,
            "no more groups are served than admitted"
        );
        for (key, offer) in &self.offers {
            assert!(
                !self.pending.contains_key(key),
                "a replica has one offer or none"
            );
            assert!(
                key.1 != self.config.replica,
                "a replica does not serve itself"
            );
            assert!(!offer.artifacts.is_empty(), "an offer offers something");
        }
    }

    pub(super) fn admits(&self, group: GroupId) -> bool {
        let served = self.groups_served();
        let below_limit = served.len() < self.config.limits.groups_served_max.max(1) as usize;
        served.contains(&group) || below_limit
    }

    fn pending_of(&mut self, ticket: &Ticket) -> Option<&mut Pending> {
        let pending = self.pending.get_mut(&(ticket.group, ticket.replica))?;
        (pending.ticket == *ticket).then_some(pending)
    }

    fn offer_of(&mut self, ticket: &Ticket) -> Option<&mut Offer> {
        let offer = self.offers.get_mut(&(ticket.group, ticket.replica))?;
        (offer.ticket == *ticket).then_some(offer)
    }

    /// Goes through the artifacts until the digest of one is not known, then waits for it; at the
    /// end the offer is made.
    fn build(&mut self, ticket: Ticket, out: &mut Vec<ProvideOutput>) {
        let hash_bytes_max = self.config.limits.hash_bytes_max;
        let has_capacity = self.admits(ticket.group);
        let Some(pending) = self.pending.get_mut(&(ticket.group, ticket.replica)) else {
            return;
        };
        let Some(spec) = &pending.spec else { return };
        while let Some(artifact) = spec.artifacts.get(pending.entries.len()) {
            let kind = artifact.kind;
            let frontier = artifact.frontier;
            let length = artifact.source.len();
            let hashes = &mut self.hashes;
            let checksum = artifact.source.checksum();
            let Some(checksum) =
                checksum.or_else(|| hashes.digest((ticket.group, kind, frontier), length))
            else {
                break;
            };
            pending.entries.push(ManifestEntry {
                kind,
                frontier,
                length,
                checksum,
            });
        }
        if pending.entries.len() == spec.artifacts.len() {
            self.make_offer(ticket, out);
        } else if pending.hashed >= hash_bytes_max || !has_capacity {
            self.refuse(&ticket, true, out);
            self.rest_job(ticket.group);
        } else if !pending.reads {
            self.want_digests(&ticket, out);
        }
    }

    fn make_offer(&mut self, ticket: Ticket, out: &mut Vec<ProvideOutput>) {
        let key = (ticket.group, ticket.replica);
        let Some(pending) = self.pending.get_mut(&key) else {
            return;
        };
        pending.fold_entries(self.config.limits.chunk_bytes);
        if !(1..=MANIFEST_ENTRIES_MAX).contains(&pending.entries.len()) {
            return self.refuse(&ticket, false, out);
        }
        let manifest = Manifest::encode(&pending.entries);
        let pending = self.pending.remove(&key);
        let Some((view, spec)) = pending.and_then(|it| Some((it.view, it.spec?))) else {
            return;
        };
        let mut header = self.target_header(&ticket, view);
        header.set_offer();
        header.set_commit_op(spec.commit_op);
        let descriptor = Message::sealed(header, &manifest);
        out.push(ProvideOutput::Send {
            to: ticket.replica,
            message: descriptor.clone(),
        });
        let offer = Offer {
            ticket,
            view,
            descriptor,
            artifacts: spec.artifacts,
            idle: 0,
            pulled: Pulled::default(),
            finished: false,
            pieces: Vec::new(),
            span: Span::ONE,
        };
        self.evict_idle_offer();
        self.offers.insert(key, offer);
    }

    /// Drops the oldest of the offers that no peer pulls from, if there are too many.
    fn evict_idle_offer(&mut self) {
        let resting = self.offers.iter().filter(|(_, offer)| !offer.is_served());
        let mut count = 0;
        let oldest = resting
            .inspect(|_| count += 1)
            .max_by_key(|(_, offer)| offer.idle)
            .map(|(key, _)| *key);
        if count >= IDLE_OFFERS_MAX
            && let Some(key) = oldest
        {
            self.offers.remove(&key);
        }
    }

    fn read(
        &mut self,
        (group, kind, frontier): ArtifactKey,
        offset: u64,
        len: u32,
        purpose: Purpose,
        out: &mut Vec<ProvideOutput>,
    ) {
        self.token += 1;
        self.reads.insert(self.token, (len, purpose));
        let token = self.token;
        let lane = match purpose {
            Purpose::Hash { .. } => Lane::Digests,
            Purpose::Chunks { .. } => Lane::Chunks,
        };
        out.push(ProvideOutput::Read {
            token,
            group,
            kind,
            frontier,
            offset,
            len,
            lane,
        });
    }
}
