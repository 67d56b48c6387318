//! Measures whether clients keep this node busy. A busy node does not hash segments in advance for
//! state transfers, so that this background work does not slow clients down.

use biplane_vsr::constants::ticks_from_millis;
use biplane_wire::ReplicaFrame;

use crate::node::io::Input;

/// The sampling interval, and the number of requests in one interval that makes a node busy.
/// Together they are 100 requests a second.
const SAMPLE_TICKS: u64 = ticks_from_millis(100);
const BUSY: u64 = 10;

/// Counts client requests, including those that arrive as prepares from a primary.
#[derive(Debug, Default)]
pub(crate) struct Load {
    /// The requests in the current sampling interval.
    seen: u64,
    is_busy: bool,
}

impl Load {
    /// Counts an input if a client's request has caused it.
    pub(crate) fn record(&mut self, input: &Input) {
        let is_work = match input {
            Input::Submit { .. } | Input::Poll { .. } => true,
            Input::Frame { frame, .. } => matches!(frame, ReplicaFrame::Prepare(_)),
            _ => false,
        };
        self.seen += u64::from(is_work);
    }

    /// Returns whether the node is busy. It must be called on every tick.
    pub(crate) fn sample(&mut self, now: u64) -> bool {
        if now.is_multiple_of(SAMPLE_TICKS) {
            self.is_busy = std::mem::take(&mut self.seen) >= BUSY;
        }
        self.is_busy
    }
}

#[cfg(test)]
mod tests {
    use biplane_wire::GroupId;

    use super::*;
    use crate::format::{consumer_offsets::ConsumerKey, poll::Strategy};
    use crate::node::io::PollQuery;

    #[test]
    fn a_node_is_busy_while_requests_keep_coming() {
        let group = GroupId::partition(1, 1, 1).expect("a small id");
        let key = ConsumerKey::Consumer(1);
        let mut load = Load::default();
        let mut now = 0;
        let mut samples = |load: &mut Load| {
            now += SAMPLE_TICKS;
            (load.sample(now - 1), load.sample(now))
        };
        for _ in 0..2 * BUSY {
            load.record(&Input::TopologyConfirmed);
            load.record(&Input::GetOffset {
                token: 1,
                group,
                key,
            });
        }
        assert_eq!(samples(&mut load), (false, false), "that is no work");
        for token in 0..BUSY {
            let query = PollQuery {
                key,
                strategy: Strategy::First,
                count: 1,
                auto_commit: false,
                primary_only: false,
            };
            load.record(&Input::Poll {
                token,
                group,
                query,
            });
        }
        assert_eq!(samples(&mut load), (false, true));
        assert_eq!(samples(&mut load), (true, false));
    }
}
