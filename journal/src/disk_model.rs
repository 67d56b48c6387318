//! A model of a disk: its visible state, its durable state, and the unsynced changes between them.
//!
//! [`MemoryDisk`](crate::MemoryDisk) and the simulator's disk are both made of it. They differ in
//! when a request runs, and in who decides what a crash keeps.

mod file;
mod tree;

pub use self::file::{Change, FileBytes};
pub use self::tree::Tree;
