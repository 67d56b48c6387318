//! TLS for the connections of a load.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::Arc;

use clap::{Arg, ArgMatches, Command, value_parser};
use futures_rustls::pki_types::ServerName;
use futures_rustls::rustls::{ClientConfig, ClientConnection, StreamOwned};

use super::BenchError;

const CERT_FILE: &str = "cert-file";
/// The subcommands that load a running cluster.
const LOADS: [&str; 4] = ["produce", "consume", "produce-consume", "latency"];

/// A socket, or a session on one.
pub(super) trait Stream: Read + Write + Send + std::fmt::Debug {}

impl<T: Read + Write + Send + std::fmt::Debug> Stream for T {}

/// How a load connects.
#[derive(Debug, Default)]
pub(super) struct Transport(Option<Arc<ClientConfig>>);

/// Adds `--cert-file` to the loads of `bench`. Their arguments are a public, exhaustive struct.
pub fn with_cert_file(bench: Command) -> Command {
    let help = "Use TLS, and trust the CAs or node certificates in this PEM file";
    let arg = Arg::new(CERT_FILE).long(CERT_FILE).value_name("FILE");
    let arg = arg.value_parser(value_parser!(PathBuf)).help(help);
    let add = |bench: Command, load| bench.mut_subcommand(load, |it| it.arg(arg.clone()));
    LOADS.into_iter().fold(bench, add)
}

impl Transport {
    /// As the arguments of `bench` ask.
    pub(super) fn of(bench: &ArgMatches) -> Result<Self, BenchError> {
        let load = bench.subcommand().filter(|(name, _)| LOADS.contains(name));
        let file = load.and_then(|(_, load)| load.get_one::<PathBuf>(CERT_FILE));
        let config = file
            .map(|file| crate::driver::net::tls::pinned_to(file))
            .transpose();
        let config = config.map_err(|error| BenchError::Options(error.to_string()))?;
        Ok(Self(config.map(Arc::new)))
    }

    pub(super) fn over(&self, mut socket: TcpStream) -> io::Result<Box<dyn Stream>> {
        let Some(config) = &self.0 else {
            return Ok(Box::new(socket));
        };
        let name = ServerName::from(socket.peer_addr()?.ip());
        let mut session =
            ClientConnection::new(Arc::clone(config), name).map_err(io::Error::other)?;
        session.complete_io(&mut socket)?;
        Ok(Box::new(StreamOwned::new(session, socket)))
    }
}
