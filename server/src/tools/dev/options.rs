//! The command-line options of `biplane dev`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use crate::config::{ConfigDuration, HEARTBEAT_TIMEOUT_MIN};

/// Arguments of `biplane dev`.
#[derive(Debug, Clone, Args)]
pub(in crate::tools) struct DevArgs {
    /// How many replicas: 1, 3 or 5
    #[arg(long, default_value_t = 3, value_parser = parse_nodes)]
    pub(in crate::tools) nodes: u8,
    /// TCP port of the first node; WebSocket starts 100 above, HTTP 200, QUIC 300, replicas 1000
    #[arg(long, default_value_t = 8090)]
    #[arg(value_parser = clap::value_parser!(u16).range(1024..=64_000))]
    pub(in crate::tools) base_port: u16,
    /// Folder for data and logs; created when missing, reused when present
    #[arg(long, default_value = "./biplane-data")]
    pub(in crate::tools) data: PathBuf,
    /// TLS everywhere: between the nodes, and for clients with a self-signed certificate for
    /// localhost
    #[arg(long)]
    pub(in crate::tools) tls: bool,
    /// How long a backup waits for its primary before it starts a view change; at least 2s
    #[arg(long, default_value = "5s", value_parser = parse_heartbeat_timeout)]
    pub(in crate::tools) heartbeat_timeout: Duration,
}

fn parse_heartbeat_timeout(text: &str) -> Result<Duration, String> {
    let ConfigDuration(timeout) = ConfigDuration::parse(text)?;
    if timeout < HEARTBEAT_TIMEOUT_MIN {
        return Err(format!("must be at least {HEARTBEAT_TIMEOUT_MIN:?}"));
    }
    Ok(timeout)
}

fn parse_nodes(text: &str) -> Result<u8, String> {
    match text {
        "1" => Ok(1),
        "3" => Ok(3),
        "5" => Ok(5),
        other => Err(format!(
            "{other} is not possible: a cluster has 1, 3 or 5 nodes"
        )),
    }
}
