//! Deliberate bugs, and the oracles that must find them. They show that a passing run means
//! something.
//!
//! Some break a promise at an interface that the simulator owns (a disk that lies, a frame that is
//! forged, an answer that comes too early), in the way a bug on the other side of that interface
//! would. The others switch off one rule of the cores ([`biplane_vsr::mutation`]).
//! `tests/mutations.rs` demands that each is found within its budget of seeds ([`MUTATIONS`]) or
//! has a scripted scenario in its crate ([`MENDED`], [`SURVIVORS`]).

pub mod measure;

pub use biplane_vsr::mutation::Bug;

pub use crate::boundary_bugs::Mutation;
pub use crate::bugs::{Expectation, MENDED, MUTATIONS, NEEDED, SURVIVORS, expectations};
