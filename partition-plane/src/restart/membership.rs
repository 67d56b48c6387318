//! A replica's entry in the registry (see [`Known`]), and the end of its amnesia.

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
    /// It remembers. Without peers it has reserved the offsets below this one.
    Member(u64),
}

impl Membership {
    pub(crate) fn new(known: Known) -> Self {
        Self(if known.is_amnesic {
            Stage::Amnesic
        } else {
            Stage::Member(known.reserved)
        })
    }

    pub(crate) fn is_member(&self) -> bool {
        matches!(self.0, Stage::Member(_))
    }

    pub(crate) fn is_amnesic(&self) -> bool {
        self.0 == Stage::Amnesic
    }

    /// Keeps the registry up to date, after every step.
    pub(crate) fn maintain(&mut self, is_refilled: bool, part: &Partition, cx: &mut Context) {
        let next_offset = (!cx.is_replicated()).then_some(part.state.next_offset);
        let known = Known::member(&part.spec, next_offset);
        self.0 = match self.0 {
            Stage::Amnesic if is_refilled => Stage::Refilled,
            Stage::Member(reserved) if Known::runs_out(reserved, next_offset) => {
                Stage::Member(known.reserved)
            }
            _ => return,
        };
        cx.registry.put(part.id(), known);
    }

    /// The registry has an entry of a member; whether the amnesia ends by that.
    pub(crate) fn on_registered(&mut self) -> bool {
        let ends = self.0 == Stage::Refilled;
        if ends {
            self.0 = Stage::Member(0);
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
        assert!(!entry.on_registered());
        entry.maintain(true, &part, &mut cx);
        assert!(!entry.is_member() && entry.on_registered() && entry.is_member());
    }
}
