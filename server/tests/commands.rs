//! The commands that send, read, rewind and give access, as a user runs them.

mod access;
mod balancer;
mod bench;
mod daily;
mod failover;
mod groups;
mod headers;
mod identity;
mod large;
mod lasting;
mod manual;
mod messages;
mod nginx;
mod ranges;
pub(crate) mod reach;
mod rewinds;
mod rights;
mod site;
mod streams;
mod topics;
mod turns;
