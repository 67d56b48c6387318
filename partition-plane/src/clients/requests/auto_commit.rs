//! Stores the consumer offset that a poll with auto-commit has reached.
//!
//! The poll is answered before that store commits, so the consumer's next poll must see the new
//! offset at once. The primary keeps at most one such op in flight for each consumer, so a fast
//! consumer cannot fill the pipeline.
//!
//! A *rewind* is a client's request that lowers or deletes the offset. Until it commits, polls
//! still read from the old offset, so no auto-commit may follow it in the log: that would undo it.

use biplane_vsr as vsr;
use biplane_wire::{FrameBuffer, PrepareHeader, RoutedRequestHeader};

use super::{Clients, applied_key, lacks_file};
use crate::format::consumer_offsets::{ConsumerKey, ConsumerOffsets, Meaning};
use crate::format::offset_request::OffsetRequest;
use crate::format::own_request::{self, AUTO_COMMIT_CLIENT, SERVER_REQUEST_TOKEN};
use crate::format::status;
use crate::log::partition::Partition;
use crate::node::context::Context;

/// The auto-commit of one key that is in flight.
#[derive(Debug, Clone, Copy)]
pub(super) struct AutoCommit {
    /// The highest offset that polls have reached. If the op stores less, another follows.
    reached: u64,
}

/// Returns the key of the consumer that `request` rewinds, if it is a rewind.
pub(super) fn rewound_key(request: &FrameBuffer, offsets: &ConsumerOffsets) -> Option<ConsumerKey> {
    let operation = request.header::<RoutedRequestHeader>().operation();
    let OffsetRequest { key, offset } = OffsetRequest::of(operation, request.body()).ok()??;
    let last_read = match key.meaning() {
        Meaning::LastRead => offset,
        Meaning::NothingRead => None,
        Meaning::External => return None,
    };
    (last_read < offsets.visible(key.owner())).then_some(key.owner())
}

impl Clients {
    /// Makes an own request that stores the offset which an auto-commit poll has reached.
    /// `may_propose` is false while a pending purge forbids that. The error is the status that
    /// refuses the poll. The consumer then gets no messages, so its offset must not move.
    pub(crate) fn auto_commit(
        &mut self,
        (key, offset): (ConsumerKey, u64),
        may_propose: bool,
        part: &mut Partition,
        cx: &mut Context,
    ) -> Result<(), u32> {
        let offsets = &part.state.offsets;
        if offsets.committed(key) >= Some(offset) {
            return Ok(());
        }
        if !offsets.has_room(key) {
            return Err(status::TOO_MANY_OFFSETS);
        }
        // This deliberate bug advances the offset although the poll is refused.
        if vsr::mutated!(OffsetRaisedBeforeRefusal) {
            part.state.offsets.raise_eager(key, offset);
            // The real refusals below are too rare for the simulator to hit, so add one.
            if part.replica.status().requests_queued > 0 {
                return Err(status::NOT_ACCEPTED);
            }
        }
        if part.replica.is_primary() {
            if !may_propose || lacks_file(key, part, cx) {
                return Err(status::NOT_ACCEPTED);
            }
            // Keep one op in flight per key, and merge later offsets into the next one.
            if let Some(in_flight) = self.auto_commits.get_mut(&key) {
                in_flight.reached = in_flight.reached.max(offset);
            } else if !self.is_rewinding(key) {
                let request = own_request::frame(part.id(), 1, key, Some(offset));
                part.propose(SERVER_REQUEST_TOKEN, request, cx)?;
                self.auto_commits
                    .insert(key, AutoCommit { reached: offset });
            }
        }
        part.state.offsets.raise_eager(key, offset);
        Ok(())
    }

    pub(crate) fn has_auto_commits(&self) -> bool {
        !self.auto_commits.is_empty()
    }

    fn is_rewinding(&self, key: ConsumerKey) -> bool {
        self.admitted.iter().any(|it| it.rewinds == Some(key))
    }

    /// Continues the auto-commits of the consumer whose offset the op that was just applied has
    /// changed. `may_propose` is as for [`Self::auto_commit`].
    pub(crate) fn continue_auto_commits(
        &mut self,
        prepare: &PrepareHeader,
        may_propose: bool,
        part: &mut Partition,
        cx: &mut Context,
    ) {
        let Some(key) = applied_key(prepare, part).map(ConsumerKey::owner) else {
            return;
        };
        let Some(&AutoCommit { reached }) = self.auto_commits.get(&key) else {
            return;
        };
        if prepare.client().0 == AUTO_COMMIT_CLIENT {
            self.auto_commits.remove(&key);
            // This fails only if this node no longer leads. The offset is then lost, like any other
            // that did not commit.
            let _ = self.auto_commit((key, reached), may_propose, part, cx);
        } else {
            // A client's store has reset the eager offset, but the auto-commit is later in the log.
            part.state.offsets.raise_eager(key, reached);
        }
    }
}
