//! The replica mesh with real processes: links that break in every way a test can break them, nodes
//! that do not fit together, TLS, and strangers at the replica port.
//!
//! What needs root (a network that delays, loses and cuts) is `tests/netns`, outside of the test
//! command.

mod client_tls;
mod crossed;
mod faults;
mod forwarded_logins;
mod hostile;
mod modes;
mod nodes;
mod switching;
mod tapped;
mod tls;
