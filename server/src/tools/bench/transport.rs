//! How a load connects: plain or with TLS, in which protocol, and with which client.

use std::path::PathBuf;
use std::sync::Arc;

use clap::{Args, ValueEnum};
use futures_rustls::rustls::ClientConfig;
use serde::Serialize;

use super::BenchError;
use crate::driver::net::tls;

/// The flags that choose a [`Transport`].
#[derive(Debug, Args)]
pub(in crate::tools) struct TransportArgs {
    /// Use TLS, and trust the CAs or node certificates in this PEM file
    #[arg(long, value_name = "FILE")]
    cert_file: Option<PathBuf>,
    /// Client protocol
    #[arg(long, value_name = "VERSION", value_enum, default_value_t)]
    protocol: Protocol,
}

/// How a load connects.
#[derive(Debug, Default)]
pub(super) struct Transport {
    pub(super) tls: Option<Arc<ClientConfig>>,
    pub(super) protocol: Protocol,
    pub(super) client: Client,
}

/// What drives the connections.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Client {
    /// Each connection has a thread and keeps to one partition.
    #[default]
    Threads,
    /// One thread sends prepared requests to the partitions in turn.
    Light,
}

/// A client protocol.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
pub(super) enum Protocol {
    /// Consumers poll
    #[default]
    #[value(name = "0.11")]
    #[serde(rename = "0.11")]
    V11,
    /// Consumers fetch, and wait in the node
    #[value(name = "0.12")]
    #[serde(rename = "0.12")]
    V12,
}

impl Transport {
    pub(super) const fn plain(protocol: Protocol) -> Self {
        Self {
            tls: None,
            protocol,
            client: Client::Threads,
        }
    }

    pub(super) fn of(args: &TransportArgs, client: Client) -> Result<Self, BenchError> {
        let config = args.cert_file.as_deref().map(tls::pinned_to).transpose();
        let config = config.map_err(|error| BenchError::Options(error.to_string()))?;
        Ok(Self {
            tls: config.map(Arc::new),
            protocol: args.protocol,
            client,
        })
    }
}
