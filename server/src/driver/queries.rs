//! What the HTTP listener asks the loop beside the client protocol, and the answers.

pub(crate) mod node_report;
pub(crate) mod question;
mod shared_time;
