//! The memory of requests as the server's driver counts it: from their arrival until the core
//! releases them, or their connection closes.

use std::collections::BTreeMap;

use biplane_server_core::{ClientInput, ConnectionId, Input, Output};

/// The unreleased bytes of each open connection.
#[derive(Default)]
pub(crate) struct RequestMemory(BTreeMap<ConnectionId, usize>);

impl RequestMemory {
    pub(super) fn note_input(&mut self, input: &Input) {
        match input {
            Input::Client(id, ClientInput::Opened(..)) => _ = self.0.insert(*id, 0),
            Input::Client(id, ClientInput::Closed) => _ = self.0.remove(id),
            Input::Client(
                id,
                ClientInput::Request(frame)
                | ClientInput::ReadAs(_, frame)
                | ClientInput::Oversized(frame),
            ) => {
                if let Some(bytes) = self.0.get_mut(id) {
                    *bytes += frame.message().size();
                }
            }
            _ => {}
        }
    }

    pub(super) fn note_output(&mut self, output: &Output) {
        match output {
            Output::Close(id) => _ = self.0.remove(id),
            Output::Release(id, size) => {
                if let Some(bytes) = self.0.get_mut(id) {
                    *bytes = bytes.checked_sub(*size).expect("no byte is released twice");
                }
            }
            _ => {}
        }
    }

    pub(super) fn has_unreleased(&self) -> bool {
        self.0.values().any(|bytes| *bytes > 0)
    }

    /// The open connections whose bytes are all released.
    pub(crate) fn settled(&self) -> Vec<ConnectionId> {
        let settled = self.0.iter().filter(|(_, bytes)| **bytes == 0);
        settled.map(|(id, _)| *id).collect()
    }
}
