//! Stores the consumer offset that a poll with auto-commit has reached.
//!
//! The poll is answered before that store commits, so the consumer's next poll must see the new
//! offset at once. The primary keeps at most one such op in flight for each consumer, so a fast
//! consumer cannot fill the pipeline.

use biplane_vsr as vsr;
use biplane_wire::PrepareHeader;

use super::{Clients, applied_key, lacks_file};
use crate::format::consumer_offsets::ConsumerKey;
use crate::format::own_request::{self, SERVER_REQUEST_TOKEN};
use crate::format::status;
use crate::log::partition::Partition;
use crate::node::context::Context;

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
            if let Some(next) = self.auto_commits.get_mut(&key) {
                *next = Some(offset).max(*next);
            } else {
                let request = own_request::frame(part.id(), 1, key, Some(offset));
                part.propose(SERVER_REQUEST_TOKEN, request, cx)?;
                self.auto_commits.insert(key, None);
            }
        }
        part.state.offsets.raise_eager(key, offset);
        Ok(())
    }

    pub(crate) fn has_auto_commits(&self) -> bool {
        !self.auto_commits.is_empty()
    }

    /// Ends the auto-commit that was just applied, whose key `applied_key` decodes. Returns the
    /// next offset to store for that key, if any.
    pub(crate) fn next_auto_commit(
        &mut self,
        prepare: &PrepareHeader,
        part: &Partition,
    ) -> Option<(ConsumerKey, u64)> {
        let key = applied_key(prepare, part)?;
        Some((key, self.auto_commits.remove(&key)??))
    }
}
