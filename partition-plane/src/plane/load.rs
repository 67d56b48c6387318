//! Whether clients keep this node busy: serving a peer then has to leave capacity for them.

use biplane_wire::ReplicaFrame;

use crate::node::io::Input;

/// Ticks between two samples, and the requests in between from which on a node is busy: a hundred
/// a second.
const SAMPLE_TICKS: u64 = 10;
const BUSY: u64 = 10;

/// Work that clients brought, here or at a primary elsewhere.
#[derive(Debug, Default)]
pub(crate) struct Load {
    seen: u64,
    bytes: u64,
    /// Bytes that came in a tick of late, while the node is busy.
    rate: Option<u64>,
}

impl Load {
    /// Counts an input that comes of a client's request.
    pub(crate) fn note(&mut self, input: &Input) {
        let size = match input {
            Input::Submit { request, .. } => request.size(),
            Input::Poll { .. } => 0,
            Input::Frame {
                frame: ReplicaFrame::Prepare(prepare),
                ..
            } => prepare.message().size(),
            _ => return,
        };
        self.seen += 1;
        self.bytes += size as u64;
    }

    /// How many bytes of new messages come in a tick, or `None` while the node is not busy;
    /// called in every tick.
    pub(crate) fn sample(&mut self, now: u64) -> Option<u64> {
        if now.is_multiple_of(SAMPLE_TICKS) {
            let (seen, bytes) = (
                std::mem::take(&mut self.seen),
                std::mem::take(&mut self.bytes),
            );
            self.rate = (seen >= BUSY).then_some(bytes / SAMPLE_TICKS);
        }
        self.rate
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
        let (mut load, mut now) = (Load::default(), 0);
        let mut samples = |load: &mut Load| {
            now += SAMPLE_TICKS;
            (load.sample(now - 1), load.sample(now))
        };
        for _ in 0..2 * BUSY {
            load.note(&Input::Tick { wall_micros: 1 });
            load.note(&Input::GetOffset {
                token: 1,
                group,
                key,
            });
        }
        assert_eq!(samples(&mut load), (None, None), "that is no work");
        for token in 0..BUSY {
            let query = PollQuery {
                key,
                strategy: Strategy::First,
                count: 1,
                auto_commit: false,
                primary_only: false,
            };
            load.note(&Input::Poll {
                token,
                group,
                query,
            });
        }
        assert_eq!(samples(&mut load), (None, Some(0)));
        assert_eq!(samples(&mut load), (Some(0), None));
    }
}
