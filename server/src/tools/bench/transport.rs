//! How a load connects: plain or with TLS, in which protocol, and with which client.

use std::path::PathBuf;
use std::sync::Arc;

use clap::{Arg, ArgAction, ArgMatches, Command, ValueEnum, value_parser};
use futures_rustls::rustls::ClientConfig;
use serde::Serialize;

use super::BenchError;

const CERT_FILE: &str = "cert-file";
const LIGHT: &str = "light";
const PROTOCOL: &str = "protocol";
/// The subcommands that load a running cluster.
const LOADS: [&str; 4] = ["produce", "consume", "produce-consume", "latency"];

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

/// Adds `--cert-file` to the loads of `bench`. Their arguments are a public, exhaustive struct.
pub fn with_cert_file(bench: Command) -> Command {
    let help = "Use TLS, and trust the CAs or node certificates in this PEM file";
    let arg = Arg::new(CERT_FILE).long(CERT_FILE).value_name("FILE");
    add_to_loads(bench, &arg.value_parser(value_parser!(PathBuf)).help(help))
}

pub(super) fn with_protocol(bench: Command) -> Command {
    let arg = Arg::new(PROTOCOL).long(PROTOCOL).value_name("VERSION");
    let arg = arg
        .value_parser(value_parser!(Protocol))
        .default_value("0.11");
    add_to_loads(bench, &arg.help("Client protocol"))
}

pub(super) fn with_light(bench: Command) -> Command {
    let help =
        "Run all producers on one thread, which sends one prepared batch to the partitions in turn";
    let arg = Arg::new(LIGHT).long(LIGHT).action(ArgAction::SetTrue);
    bench.mut_subcommand("produce", |produce| produce.arg(arg.help(help)))
}

fn add_to_loads(bench: Command, arg: &Arg) -> Command {
    let add = |bench: Command, load| bench.mut_subcommand(load, |it| it.arg(arg.clone()));
    LOADS.into_iter().fold(bench, add)
}

impl Transport {
    pub(super) const fn plain(protocol: Protocol) -> Self {
        Self {
            tls: None,
            protocol,
            client: Client::Threads,
        }
    }

    /// As the arguments of `bench` ask.
    pub(super) fn of(bench: &ArgMatches) -> Result<Self, BenchError> {
        let load = bench.subcommand().filter(|(name, _)| LOADS.contains(name));
        let file = load.and_then(|(_, load)| load.get_one::<PathBuf>(CERT_FILE));
        let config = file
            .map(|file| crate::driver::net::tls::pinned_to(file))
            .transpose();
        let config = config.map_err(|error| BenchError::Options(error.to_string()))?;
        // A command line that was built with `with_cert_file` alone lacks these arguments.
        let protocol = load.and_then(|(_, load)| load.try_get_one(PROTOCOL).ok()?.copied());
        let is_light = load.and_then(|(_, load)| load.try_get_one(LIGHT).ok()?.copied());
        Ok(Self {
            tls: config.map(Arc::new),
            protocol: protocol.unwrap_or_default(),
            client: match is_light {
                Some(true) => Client::Light,
                _ => Client::Threads,
            },
        })
    }
}
