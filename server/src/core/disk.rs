//! How a node uses a disk that has a rate, a delay and a queue.

mod scheduler;

pub use self::scheduler::{Job, Scheduler};
