//! Has the staged segments of a state transfer compressed, on a node that compresses its segments.
//! A transfer stages a whole partition before it installs anything, so it would otherwise need the
//! partition's plain size.
//!
//! Each segment begins only with a [claim](SpaceClaim) on disk space, which ends once the spool has
//! saved the segment and the host has compressed it. The offer's last segment stays plain, because
//! it will grow.

use std::collections::BTreeMap;

use biplane_journal::{DiskCompletion, DiskErrorKind};
use biplane_state_transfer::Offer;
use biplane_wire::ManifestEntry;

use super::spool::{Spool, segments_of};
use crate::log::partition::Partition;
use crate::node::context::Context;
use crate::node::limits::space_claims::SpaceClaim;

/// The most segments of one transfer that are being pulled or wait for their compression.
const PENDING_MAX: usize = 8;

/// The state for one partition's transfers.
#[derive(Debug, Default)]
pub(super) struct Compressor {
    offer: Option<OfferState>,
    /// The compression in progress. It may outlive its offer.
    request: Option<Request>,
}

#[derive(Debug)]
struct OfferState {
    /// The starts of the first and the last offered segment.
    first: u64,
    last: u64,
    /// The segments that are staged or admitted, and not compressed yet, by their starts.
    pending: BTreeMap<u64, Pending>,
    /// The claim for the segment that waits to begin.
    next_claim: Option<SpaceClaim>,
    has_lacked_space: bool,
}

#[derive(Debug)]
struct Pending {
    entry: ManifestEntry,
    /// `None` for bytes that were staged before this offer.
    claim: Option<SpaceClaim>,
}

#[derive(Debug)]
struct Request {
    token: u64,
    start: u64,
    _claim: Option<SpaceClaim>,
}

impl Compressor {
    /// Whether no compression is in progress.
    pub(super) fn is_idle(&self) -> bool {
        self.request.is_none()
    }

    pub(super) fn awaits(&self, token: u64) -> bool {
        self.request.as_ref().is_some_and(|it| it.token == token)
    }

    /// Returns the offer's first offset, if one of its segments did not fit into the free space.
    pub(super) fn first_offset_if_short(&self) -> Option<u64> {
        let offer = self.offer.as_ref()?;
        offer.has_lacked_space.then_some(offer.first)
    }

    /// Ends the claims of an attempt that is over.
    pub(super) fn forget_offer(&mut self) {
        self.offer = None;
    }

    /// Requests the compression of the next saved segment, unless one is in progress.
    pub(super) fn advance(
        &mut self,
        offer: &Offer,
        spool: &Spool,
        part: &Partition,
        cx: &mut Context,
    ) {
        let state = self
            .offer
            .get_or_insert_with(|| OfferState::new(offer, spool));
        while self.request.is_none()
            && let Some((start, is_tail)) = state.next_finished(spool)
        {
            let claim = state.pending.remove(&start).and_then(|it| it.claim);
            // The install appends a tail to the local file, so it must stay plain.
            if start != state.last && !is_tail {
                let [path, _] = part.paths.staged(start);
                self.request = Some(Request {
                    token: cx.compress(part.queues, path),
                    start,
                    _claim: claim,
                });
            }
        }
    }

    /// Returns whether the pull of a segment may begin now. Call [`Self::advance`] first.
    pub(super) fn admit(&mut self, entry: &ManifestEntry, spool: &Spool, cx: &mut Context) -> bool {
        let Some(state) = &mut self.offer else {
            return false;
        };
        let counts = |it: &&Pending| it.claim.is_some() || spool.saved(&it.entry).is_some();
        if state.pending.values().filter(counts).count() >= PENDING_MAX {
            state.next_claim = None;
            return false;
        }
        let claim = state
            .next_claim
            .get_or_insert_with(|| SpaceClaim::new(entry.length, &cx.options));
        let is_granted = cx.budgets.space_claims.try_grant(claim);
        state.has_lacked_space |= claim.has_lacked_space();
        if is_granted {
            let (entry, claim) = (*entry, state.next_claim.take());
            let pending = Pending { entry, claim };
            state.pending.insert(entry.frontier, pending);
        }
        is_granted
    }

    /// Handles the end of the compression. Returns the start of its segment if that lacked space.
    /// The segment must then be dropped: several plain ones could block each other for ever. After
    /// any other failure it just stays plain.
    pub(super) fn complete(&mut self, done: &DiskCompletion) -> Option<u64> {
        let request = self.request.take()?;
        let error = done.result.as_ref().err()?;
        (error.kind == DiskErrorKind::NoSpace).then_some(request.start)
    }
}

impl OfferState {
    /// Lists all that is staged already. Whether it is compressed is unknown, as after a restart.
    fn new(offer: &Offer, spool: &Spool) -> Self {
        let starts = || segments_of(offer).map(|entry| entry.frontier);
        let staged = segments_of(offer).filter(|entry| spool.has(entry.frontier));
        let keyed = |&entry: &ManifestEntry| (entry.frontier, Pending { entry, claim: None });
        Self {
            first: starts().next().unwrap_or(0),
            last: starts().last().unwrap_or(0),
            pending: staged.map(keyed).collect(),
            next_claim: None,
            has_lacked_space: false,
        }
    }

    /// Returns the start of a pending segment that is saved, and whether it is a tail. The tail of
    /// the last segment stays pending, because the install needs its claim to copy it.
    fn next_finished(&self, spool: &Spool) -> Option<(u64, bool)> {
        self.pending.iter().find_map(|(start, pending)| {
            let is_tail = spool.saved(&pending.entry)?.local_bytes() > 0;
            (!is_tail || *start != self.last).then_some((*start, is_tail))
        })
    }
}
