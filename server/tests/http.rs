//! The REST API of real nodes: its contract, its edges, tokens, TLS and telemetry.

mod bodies;
mod contract;
mod edges;
mod fuzz;
mod issuers;
mod mock;
mod official;
mod origins;
mod page;
mod refused_bodies;
mod status;
mod telemetry;
mod tls;
mod ui;
