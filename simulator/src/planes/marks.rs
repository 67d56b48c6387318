//! Coverage marks of a node: which inputs its core has had, and what its budget has asked for.

use std::mem::{Discriminant, discriminant};

use biplane_server_core::{ClientInput, Input, Pressure};

/// Each mark is set once in the life of a node.
#[derive(Default)]
pub(super) struct Marks {
    inputs: Vec<(Discriminant<Input>, Option<Discriminant<ClientInput>>)>,
    pressure: Pressure,
    has_held: bool,
    /// Those that the world has not counted yet.
    pub(super) new: Vec<&'static str>,
}

impl Marks {
    pub(super) fn note_input(&mut self, input: &Input) {
        let kind = match input {
            Input::Client(_, inner) => (discriminant(input), Some(discriminant(inner))),
            _ => (discriminant(input), None),
        };
        if !self.inputs.contains(&kind) {
            self.inputs.push(kind);
            self.new.push(name_of(input));
        }
    }

    pub(super) fn note_held(&mut self) {
        if !std::mem::replace(&mut self.has_held, true) {
            self.new.push("nodes that held ops");
        }
    }

    pub(super) fn note_pressure(&mut self, now: Pressure) {
        if now.is_disk_behind && !std::mem::replace(&mut self.pressure.is_disk_behind, true) {
            self.new.push("budget: producers slowed");
        }
        if now.polls_wait && !std::mem::replace(&mut self.pressure.polls_wait, true) {
            self.new.push("budget: polls delayed");
        }
    }
}

/// `tests/marks.rs` demands one of these for each variant.
fn name_of(input: &Input) -> &'static str {
    macro_rules! names {
        ($value:expr, $of:ident: $($variant:ident)+) => {
            match $value {
                $($of::$variant { .. } => concat!(stringify!($of), "::", stringify!($variant)),)+
            }
        };
    }
    match input {
        Input::Client(_, inner) => {
            names!(inner, ClientInput: Opened Request ReadAs LogInAs Resume Closed Oversized Caller)
        }
        _ => names!(input, Input: Tick EndOfBatch Frame Link Disk DiskFull DiskRoom Unwritten
            Recovered Threads ShardDone JobDone Identify Recognize Evict Export CheckHealth Stop
            Disconnected Steer LinkLoad InodesLow SpareInodes Syncs SinceBoot FileLost Compressor
            Client),
    }
}
