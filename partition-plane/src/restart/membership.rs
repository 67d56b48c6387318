//! A replica's entry in the registry (see [`Known`]), and the end of its amnesia.

use crate::config::options::LossCause;
use crate::log::partition::Partition;
use crate::node::context::Context;
use crate::node::rows::Known;

/// What the registry says of one replica.
#[derive(Debug)]
pub(crate) struct Membership(Stage);

#[derive(Debug, PartialEq, Eq)]
enum Stage {
    /// It may have forgotten.
    Amnesic,
    /// It is refilled, and that is being recorded.
    Refilled,
    /// It remembers, and this entry is durable. Without peers another may be on its way.
    Member(Known, Option<Known>),
}

impl Membership {
    pub(crate) fn new(known: Known) -> Self {
        Self(if known.is_amnesic {
            Stage::Amnesic
        } else {
            Stage::Member(known, None)
        })
    }

    pub(crate) fn is_member(&self) -> bool {
        matches!(self.0, Stage::Member(..))
    }

    pub(crate) fn is_amnesic(&self) -> bool {
        self.0 == Stage::Amnesic
    }

    /// Without peers: the offset up to which a reservation is durable, whichever write lands.
    pub(crate) fn reserved(&self) -> u64 {
        match self.0 {
            Stage::Member(known, next) => known.reserved.min(next.unwrap_or(known).reserved),
            Stage::Amnesic | Stage::Refilled => u64::MAX,
        }
    }

    /// Keeps the registry up to date, after every step. While a purge is due, offsets that its
    /// marker has taken back stay reserved.
    pub(crate) fn maintain(
        &mut self,
        (is_refilled, is_purging): (bool, bool),
        part: &Partition,
        cx: &mut Context,
    ) {
        let next_offset = match is_purging {
            _ if cx.is_replicated() => None,
            true => Some(
                part.state
                    .next_offset
                    .max(part.state.unapplied.highest_next()),
            ),
            false => Some(part.state.next_offset),
        };
        let mut wanted = Known::member(&part.spec, next_offset, &cx.options);
        self.0 = match self.0 {
            Stage::Amnesic if is_refilled => {
                // As a member it would hide the loss from the next election.
                if part.state.is_in_memory() && part.replica.may_have_lost_all() {
                    part.report_loss(LossCause::QuorumRestarted, cx);
                }
                let known = cx.files.registry.row(part.id(), part.spec.created_revision);
                wanted.reserved = known.map_or(0, Known::refills);
                Stage::Refilled
            }
            Stage::Member(known, None)
                if known.is_outdated(next_offset, &cx.options)
                    && (!is_purging || wanted.reserved > known.reserved) =>
            {
                Stage::Member(known, Some(wanted))
            }
            _ => return,
        };
        cx.files.registry.put(part.id(), wanted);
    }

    /// The registry has an entry of a member; whether the amnesia ends by that.
    pub(crate) fn on_registered(&mut self, known: Known) -> bool {
        let ends = self.0 == Stage::Refilled;
        if ends || matches!(self.0, Stage::Member(_, Some(asked)) if asked == known) {
            self.0 = Stage::Member(known, None);
        }
        ends
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::testing::partition;

    #[test]
    fn amnesia_ends_only_when_the_refill_is_registered() {
        let ((part, mut cx), mut entry) = (partition(3), Membership(Stage::Amnesic));
        let known = Known::member(&part.spec, None, &cx.options);
        assert!(!entry.on_registered(known));
        entry.maintain((true, false), &part, &mut cx);
        assert!(!entry.is_member() && entry.on_registered(known) && entry.is_member());
    }
}
