//! Which artifacts of an offer its receiver is pulling. They begin in manifest order.

use std::collections::VecDeque;

use super::span::Sent;
use crate::limits::ARTIFACTS_AT_ONCE;

#[derive(Clone, Copy)]
struct Open {
    artifact: u32,
    /// The last chunk, until the receiver asks again.
    sent: Option<Sent>,
}

#[derive(Clone, Default)]
pub(super) struct Pulled {
    /// Asked for and not sent to their end, the latest request last.
    open: VecDeque<Open>,
    /// Behind the highest artifact that was asked for.
    fresh_from: u32,
}

impl Pulled {
    pub(super) fn has_begun(&self) -> bool {
        self.fresh_from > 0
    }

    /// The artifact that will begin after `artifact`.
    pub(super) fn after(&self, artifact: u32) -> u32 {
        self.fresh_from.max(artifact.saturating_add(1))
    }

    /// Whether more of an artifact will be asked for.
    pub(super) fn expects(&self, artifact: u32) -> bool {
        artifact >= self.fresh_from || self.open.iter().any(|open| open.artifact == artifact)
    }

    /// A chunk is asked for; returns the one before it.
    pub(super) fn record_request(&mut self, artifact: u32) -> Option<Sent> {
        self.fresh_from = self.after(artifact);
        let before = self.close(artifact);
        if self.open.len() == ARTIFACTS_AT_ONCE {
            self.open.pop_front();
        }
        self.open.push_back(Open {
            artifact,
            sent: None,
        });
        before
    }

    pub(super) fn record_sent(&mut self, artifact: u32, sent: Sent) {
        if let Some(open) = self.open.iter_mut().find(|open| open.artifact == artifact) {
            open.sent = Some(sent);
        }
    }

    /// The artifact is over; returns its last chunk.
    pub(super) fn close(&mut self, artifact: u32) -> Option<Sent> {
        let mut artifacts = self.open.iter().map(|open| open.artifact);
        let position = artifacts.position(|open| open == artifact)?;
        self.open.remove(position)?.sent
    }
}
