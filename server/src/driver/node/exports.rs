//! The queries of `biplane backup` that the core is working on.

use std::collections::HashMap;

use biplane_wire::ErrorCode;

use crate::core::{Export, Exported, Input};
use crate::driver::os::runtime::Sender;

/// Queries under way at once. Each may hold a few megabytes of batches.
pub(crate) const EXPORTS_MAX: usize = 16;

#[derive(Default)]
pub(super) struct Exports {
    waiting: HashMap<u64, Sender<Exported>>,
    last_number: u64,
}

impl Exports {
    /// The input for the core, unless too many queries are under way.
    pub(super) fn begin(&mut self, export: Export, answer: Sender<Exported>) -> Option<Input> {
        self.waiting.retain(|_, answer| !answer.is_closed());
        if self.waiting.len() >= EXPORTS_MAX {
            let _ = answer.try_send(Exported(Err(ErrorCode::TransientNotAccepted)));
            return None;
        }
        self.last_number += 1;
        self.waiting.insert(self.last_number, answer);
        Some(Input::Export(self.last_number, Box::new(export)))
    }

    pub(super) fn finish(&mut self, number: u64, exported: Exported) {
        if let Some(answer) = self.waiting.remove(&number) {
            let _ = answer.try_send(exported);
        }
    }
}
