//! `Deployment` and what it needs, as the module `support` of programs that bring their own
//! clients. Nothing here may use an official client, since `sdk-0.12` has another version of it.

pub(crate) mod background;
mod basics;
pub(crate) mod bodies;
pub(crate) mod checker;
pub(crate) mod deployment;
mod outages;
pub(crate) mod polled;
pub(crate) mod ports;
pub(crate) mod proxy;
pub(crate) mod random;
pub(crate) mod raw_client;
pub(crate) mod relay;
pub(crate) mod server;
pub(crate) mod tally;
pub(crate) mod web;

pub(crate) use basics::{
    Credential, PASSWORD, TestFolder, USER, ensure, show_logs, unwrapped, wait_until,
};
