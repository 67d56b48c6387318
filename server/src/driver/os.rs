//! Tasks, channels, clocks, signals and buffers: what every other part of the driver builds on.

pub(crate) mod atomic_file;
pub(crate) mod clock;
pub(crate) mod mailbox;
pub(crate) mod notify;
pub(crate) mod platform;
pub(crate) mod recycler;
pub(crate) mod reload;
pub mod runtime;
pub(crate) mod signals;
pub(crate) mod traffic;
