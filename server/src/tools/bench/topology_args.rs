//! The command line of `biplane bench topology`.

use std::net::SocketAddr;

use clap::Args;

use crate::driver::net::hosts::parse_address;

/// Arguments of `biplane bench topology`.
#[derive(Debug, Clone, Args)]
pub(in crate::tools) struct TopologyArgs {
    /// Client address of any node
    #[arg(long, default_value = "127.0.0.1:8090", value_parser = parse_address)]
    pub(in crate::tools) address: SocketAddr,
    /// User
    #[arg(long, default_value = "iggy")]
    pub(in crate::tools) user: String,
    /// Password
    #[arg(
        long,
        env = "BIPLANE_PASSWORD",
        hide_env_values = true,
        default_value = "iggy"
    )]
    pub(in crate::tools) password: String,
    /// Streams to create
    #[arg(long, default_value_t = 100)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(in crate::tools) streams: u32,
    /// Topics in each
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(in crate::tools) topics: u32,
    /// Partitions of each topic
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(in crate::tools) partitions: u32,
    /// Connections that create side by side
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=256))]
    pub(in crate::tools) connections: u32,
    /// Process ids of the nodes, to measure their memory
    #[arg(long, value_delimiter = ',')]
    pub(in crate::tools) pids: Vec<u32>,
    /// Delete what was created
    #[arg(long)]
    pub(in crate::tools) clean: bool,
}
