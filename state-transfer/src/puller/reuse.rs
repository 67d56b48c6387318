//! Which bytes of an offer are pulled, and which the owner has already.

use std::collections::BTreeSet;

use biplane_wire::ManifestEntry;

use super::fetch::{Download, Fetch, Plan};
use super::{Offer, PullOutput, Puller};
use crate::manifest::artifact_kind;
use crate::prefix::SegmentPrefix;
use crate::stage::{PlaneKind, Stage};

impl Puller {
    /// Declares the artifacts that the owner already has, with their digests. If an offer lists
    /// them, they are complete from the start and reported as reused. Call it again for every
    /// attempt. An artifact that is not listed, or no longer needed, comes back as a
    /// [`PullOutput::Discard`].
    pub fn hold(&mut self, entries: impl IntoIterator<Item = ManifestEntry>) {
        self.verified.extend(entries);
    }

    /// The owner has these first bytes of a segment. If the next offer lists a longer one, its
    /// first [`PullOutput::Spool`] has the offset behind them. Should the digest of the whole then
    /// differ, the segment starts anew at offset 0.
    pub fn hold_prefix(&mut self, prefix: Option<SegmentPrefix>) {
        self.prefix = prefix.map(Box::new);
    }

    /// Whether the next attempts of a partition take [`artifact_kind::SUMMED_SEGMENT`]. Such an
    /// offer waits for [`Puller::plan`]. Its segments are reported complete unchecked: the owner
    /// verifies their batches, and compares the sums.
    pub fn ask_for_sums(&mut self, is_wanted: bool) {
        self.asks_for_sums = is_wanted && self.config.plane == PlaneKind::Partition;
    }

    /// Whether the next attempts say that the owner keeps its log in memory. A peer whose group has
    /// moved to logs on disk then makes no offer.
    pub fn declare_memory_log(&mut self, has_memory_log: bool) {
        self.has_memory_log = has_memory_log;
    }

    /// Whether the download of each segment waits until [`Puller::admit_segments`] allows it, so
    /// that the owner can first find space for it. That wait never times out.
    pub fn ask_before_segments(&mut self, is_wanted: bool) {
        self.asks_before_segments = is_wanted;
    }

    /// Begins the segments that are due, in order, until `admits` refuses one. The next call asks
    /// about that segment again.
    pub fn admit_segments(
        &mut self,
        mut admits: impl FnMut(&ManifestEntry) -> bool,
        out: &mut Vec<PullOutput>,
    ) {
        self.pull_admitted(&mut admits, out);
    }

    /// The offer that is being pulled, once all its entries are known.
    #[must_use]
    pub fn offer(&self) -> Option<&Offer> {
        let fetch = self.fetch()?;
        (!matches!(fetch.plan, Plan::Listing(_))).then_some(&fetch.offer)
    }

    /// `held` says how many of the first bytes of each summed segment the owner has. The rest is
    /// pulled. Ignored unless an offer waits for it.
    pub fn plan(&mut self, mut held: impl FnMut(&ManifestEntry) -> u64, out: &mut Vec<PullOutput>) {
        let fetch = self.fetch_mut();
        let Some(fetch) = fetch.filter(|fetch| matches!(fetch.plan, Plan::Awaited)) else {
            return;
        };
        let bytes = fetch.offer.entries.iter().map(|entry| match entry.kind {
            artifact_kind::SUMMED_SEGMENT => held(entry),
            _ => 0,
        });
        fetch.plan = Plan::LocalBytes(bytes.collect());
        self.pull(out);
    }

    /// The rest of a summed segment did not fit what the owner has, so it is pulled whole. Another
    /// [`PullOutput::Fetched`] follows.
    pub fn pull_whole(&mut self, entry: &ManifestEntry, out: &mut Vec<PullOutput>) {
        if self.stage == Stage::Fetching
            && let Some(fetch) = self.fetch_mut()
        {
            fetch.reopen(entry);
            self.pull(out);
        }
    }

    pub(super) fn begin_fetch(&mut self, offer: Offer, out: &mut Vec<PullOutput>) {
        // A set, because a manifest may have 65 536 entries.
        let listed: BTreeSet<_> = offer.entries.iter().copied().collect();
        let unlisted = self.verified.difference(&listed);
        out.extend(unlisted.map(|&entry| PullOutput::Discard { entry }));
        self.verified.retain(|entry| listed.contains(entry));
        let Some(attempt) = &mut self.attempt else {
            return;
        };
        let chunk_bytes = self.config.limits.chunk_bytes;
        attempt.fetch = Some(Fetch::new(offer, self.artifacts_at_once, chunk_bytes));
        attempt.mark_progress();
        self.set_stage(Stage::Fetching, out);
        self.pull(out);
    }

    pub(super) fn pull(&mut self, out: &mut Vec<PullOutput>) {
        let is_admitted = !self.asks_before_segments;
        self.pull_admitted(&mut |_| is_admitted, out);
    }

    /// Completes what is complete, then asks for the next bytes or reports that all are there.
    fn pull_admitted(
        &mut self,
        admits: &mut dyn FnMut(&ManifestEntry) -> bool,
        out: &mut Vec<PullOutput>,
    ) {
        if self.stage != Stage::Fetching || self.is_fetched() {
            return;
        }
        let attempt = self.attempt.as_mut();
        let Some(fetch) = attempt.and_then(|attempt| attempt.fetch.as_mut()) else {
            return;
        };
        while !fetch.is_complete() {
            let (index, entry, reused) = if let Some(download) = fetch.take_whole() {
                if !download.is_sound() && !biplane_vsr::mutated!(DigestUnchecked) {
                    if download.is_tail {
                        fetch.open(Download::new(download.index, download.entry));
                        continue;
                    }
                    fetch.open(download);
                    return self.fail(out);
                }
                if download.entry.kind == artifact_kind::ENTRY_LIST {
                    match fetch.unfold(self.config.limits.segment_bytes_max) {
                        Some(()) => continue,
                        None => return self.reject(None, out),
                    }
                }
                if !download.is_summed() {
                    self.verified.insert(download.entry);
                }
                (download.index, download.entry, false)
            } else if let Some((index, entry)) = fetch.take_next() {
                let is_summed = entry.kind == artifact_kind::SUMMED_SEGMENT;
                let is_here = if is_summed {
                    fetch.local_bytes(index) >= entry.length
                } else {
                    self.verified.contains(&entry)
                };
                if is_here {
                    (index, entry, true)
                } else if artifact_kind::is_segment(entry.kind) && !admits(&entry) {
                    fetch.put_back();
                    return self.request_chunks(out);
                } else if is_summed {
                    fetch.open(Download::from_byte(index, entry, fetch.local_bytes(index)));
                    continue;
                } else {
                    let prefix = self.prefix.take_if(|prefix| prefix.may_begin(&entry));
                    fetch.open(match prefix {
                        Some(prefix) => Download::behind(index, entry, *prefix),
                        None => Download::new(index, entry),
                    });
                    continue;
                }
            } else {
                return self.request_chunks(out);
            };
            fetch.complete(&entry);
            out.push(PullOutput::Complete {
                index,
                entry,
                reused,
            });
        }
        out.push(PullOutput::Fetched(fetch.offer.clone()));
    }

    fn request_chunks(&mut self, out: &mut Vec<PullOutput>) {
        if !self.paused {
            self.send_requests(out);
        }
    }
}
