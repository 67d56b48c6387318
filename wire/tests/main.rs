//! The integration tests of this crate, in one binary.

mod allocations;
mod captured_frames;
mod client_exchanges;
mod damage;
mod deframer;
mod differential_bodies;
mod differential_encode;
mod differential_headers;
mod every_code;
mod fuzz;
mod hostile_bytes;
mod manifest;
mod marks;
mod refusals;
mod registries;
mod suffix_rules;
mod support;
mod vectors_batch;
mod vectors_bodies;
mod vectors_client;
mod vectors_control;
mod vectors_prepare;
mod vectors_primitives;
