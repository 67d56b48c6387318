//! The commands that send, read, rewind and give access, as a user runs them.

mod access;
mod audit;
mod balancer;
mod bench;
mod daily;
mod failover;
mod groups;
mod headers;
mod identity;
mod incident;
mod large;
mod lasting;
mod manual;
mod messages;
mod nginx;
mod passwords;
mod ranges;
pub(crate) mod reach;
mod revocation;
mod rewinds;
mod rights;
mod site;
mod stalls;
mod streams;
mod topics;
mod turns;
