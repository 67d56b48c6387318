//! End to end with the official client, the registry crate `iggy` 0.11.0, against real `biplane`
//! processes: what is sent comes back, a backup's client is served, a primary may be killed again
//! and again, and `biplane dev` starts and stops a cluster.
//!
//! The client brings its own async runtime, which stays inside this test: the server's is another.

mod abuse;
mod balancer;
mod calls;
mod crowd;
mod delivery;
mod dev;
mod drop_in;
mod failover;
mod front;
mod high_level;
mod host_names;
mod procedures;
mod quic;
mod site;
mod websocket;
