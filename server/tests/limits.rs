//! What clients cannot take from a node: descriptors, memory, disk, and its log
//! (docs/reference/limits.md).

mod descriptors;
mod http;
mod large_requests;
mod link;
mod load;
mod log_files;
mod login;
mod memory;
mod neighbours;
mod nodes;
mod outdated_clients;
mod output;
mod readers;
mod segments;
