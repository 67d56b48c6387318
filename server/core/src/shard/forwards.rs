//! Buffers the prepares that a backup forwards to the last node of a ring of three, so that several
//! are sent together.
//!
//! The backup's own acknowledgement completes the quorum, so no client waits for the last node.
//! Waking that node for each small prepare, and the primary for each of its acknowledgements, would
//! take a third of the cluster's CPU time.

use biplane_partition_plane::Output;
use biplane_wire::Command;

/// The size at which the buffered prepares are sent.
const BYTES_MAX: usize = 64 << 10;

/// The buffered prepares, in order.
#[derive(Default)]
pub(super) struct ForwardBuffer {
    waiting: Vec<Output>,
    bytes: usize,
}

/// Returns the size of the frame that `output` sends, if it has this command.
fn size_of(output: &Output, command: Command) -> Option<usize> {
    match output {
        Output::Send { message, .. } if message.command() == command => Some(message.size()),
        _ => None,
    }
}

pub(super) fn is_acknowledgement(output: &Output) -> bool {
    size_of(output, Command::PrepareOk).is_some()
}

impl ForwardBuffer {
    /// Moves the forwarded prepares from `outputs` into the buffer, if `outputs` also has an
    /// acknowledgement. A backup that must sync before it acknowledges has none yet. It forwards at
    /// once, because the last node may then acknowledge first.
    pub(super) fn buffer(&mut self, outputs: &mut Vec<Output>) {
        if !outputs.iter().any(is_acknowledgement) {
            return self.release(outputs);
        }
        for output in outputs.extract_if(.., |it| size_of(it, Command::Prepare).is_some()) {
            self.bytes += size_of(&output, Command::Prepare).unwrap_or(0);
            self.waiting.push(output);
        }
        if self.bytes >= BYTES_MAX {
            self.release(outputs);
        }
    }

    /// Puts the buffered prepares in front of `outputs`. The shard calls this for every input that
    /// does not go through `buffer`. So the prepares wait for a tick at most, and no frame of a
    /// later view overtakes them.
    #[inline]
    pub(super) fn release(&mut self, outputs: &mut Vec<Output>) {
        if !self.waiting.is_empty() {
            outputs.splice(..0, self.waiting.drain(..));
            self.bytes = 0;
        }
    }

    pub(super) fn check_invariants(&self) {
        let sizes = self
            .waiting
            .iter()
            .map(|output| size_of(output, Command::Prepare));
        assert_eq!(
            sizes.sum::<Option<usize>>(),
            Some(self.bytes),
            "the prepares that wait are counted"
        );
        assert!(self.bytes < BYTES_MAX, "a full batch of prepares leaves");
    }
}

#[cfg(test)]
mod tests {
    use biplane_wire::{Message, PrepareHeader, PrepareOkHeader, ReplicaId};

    use super::*;

    /// Forwards a prepare with a body of `bytes`, and returns the body sizes of the prepares that
    /// are sent.
    fn sent_sizes(forwards: &mut ForwardBuffer, bytes: usize, is_acknowledged: bool) -> Vec<usize> {
        let prepare = Message::from_parts(PrepareHeader::new(Command::Prepare), &vec![0; bytes]);
        let ok = Message::sealed(PrepareOkHeader::new(Command::PrepareOk), &[]);
        let (frames, to) = ([Some(prepare), is_acknowledged.then_some(ok)], ReplicaId(0));
        let frames = frames.into_iter().flatten();
        let mut outputs: Vec<_> = frames.map(|message| Output::Send { to, message }).collect();
        forwards.buffer(&mut outputs);
        assert_eq!(outputs.iter().any(is_acknowledgement), is_acknowledged);
        let sizes = outputs
            .iter()
            .filter_map(|it| size_of(it, Command::Prepare));
        sizes.map(|size| size - biplane_wire::HEADER_SIZE).collect()
    }

    #[test]
    fn only_small_acknowledged_prepares_wait_and_all_keep_their_order() {
        let forwards = &mut ForwardBuffer::default();
        assert!(sent_sizes(forwards, 1, true).is_empty());
        assert_eq!(sent_sizes(forwards, 2, false), [1, 2]);
        assert!(sent_sizes(forwards, 3, true).is_empty());
        assert_eq!(sent_sizes(forwards, BYTES_MAX, true), [3, BYTES_MAX]);
        assert!(sent_sizes(forwards, 4, true).is_empty());
        let mut of_tick = Vec::new();
        forwards.release(&mut of_tick);
        assert_eq!(of_tick.len(), 1);
    }
}
