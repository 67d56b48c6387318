//! Known ways to lose a log or to stall a group, by subject.
//!
//! A test whose name starts with a number covers that hazard of chapter 03 section 15. H16, H19 and
//! H21 concern the merge alone, and are in `merge_table.rs`.

mod adoption;
mod do_view_change;
mod hash_chain;
mod invalid_input;
mod log_repair;
mod primary_elect;
mod probes;
mod timeouts;

use biplane_wire::{Command, DoViewChangeHeader, Typed};

use crate::support::solo::Solo;

/// Returns the last `DoViewChange` that the replica sent.
fn last_vote(solo: &mut Solo) -> Typed<DoViewChangeHeader> {
    let sent = solo.sent(Command::DoViewChange);
    Typed::decode(sent.last().expect("it votes").1.clone()).expect("a vote")
}
