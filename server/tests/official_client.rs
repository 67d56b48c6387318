//! End to end with the official client, the registry crate `iggy` 0.11.0, against real `biplane`
//! processes: what is sent comes back, a backup's client is served, a primary may be killed again
//! and again, and `biplane dev` starts and stops a cluster.
//!
//! The client brings its own async runtime, which stays inside this test: the server's is another.

#[path = "official_client/abuse.rs"]
mod abuse;
#[path = "official_client/balancer.rs"]
mod balancer;
#[path = "official_client/calls.rs"]
mod calls;
#[path = "official_client/crowd.rs"]
mod crowd;
#[path = "official_client/delivery.rs"]
mod delivery;
#[allow(
    dead_code,
    unused_imports,
    reason = "shared with the tests of operations"
)]
#[path = "operations/deployment.rs"]
mod deployment;
#[path = "official_client/dev.rs"]
mod dev;
#[path = "official_client/drop_in.rs"]
mod drop_in;
#[path = "official_client/failover.rs"]
mod failover;
#[path = "official_client/front.rs"]
mod front;
#[path = "official_client/high_level.rs"]
mod high_level;
#[path = "official_client/host_names.rs"]
mod host_names;
#[path = "http/contract.rs"]
mod http_contract;
#[path = "http/edges.rs"]
mod http_edges;
#[path = "http/fuzz.rs"]
mod http_fuzz;
#[path = "http/issuers.rs"]
mod http_issuers;
#[path = "http/mock.rs"]
mod http_mock;
#[path = "http/official.rs"]
mod http_official;
#[path = "http/status.rs"]
mod http_status;
#[path = "http/telemetry.rs"]
mod http_telemetry;
#[path = "http/tls.rs"]
mod http_tls;
#[path = "http/ui.rs"]
mod http_ui;
#[path = "official_client/pauses.rs"]
mod pauses;
#[path = "official_client/quic.rs"]
mod quic;
#[path = "official_client/site.rs"]
mod site;
#[allow(dead_code, reason = "shared with other tests")]
mod support;
#[path = "official_client/websocket.rs"]
mod websocket;
