//! The keys that the released structs of [`super::sections`] lack. A new key gets a field here.
//!
//! Callers construct a [`Config`] field by field, so a new field would break them. Its
//! [`Config::effective`] table can gain keys, and both that struct and [`Added`] are deserialized
//! from it. [`super::schema`] documents each key.

use std::collections::BTreeSet;

use biplane_metadata_plane::options::Durability;
use serde::Deserialize;

use super::problem::Problems;
use super::sections::Config;
use super::values::{ConfigDuration, ConfigSize};
use super::{layers, structure};

#[derive(Deserialize)]
pub(crate) struct Added {
    pub(crate) cluster: Cluster,
    pub(crate) encryption: Encryption,
    pub(crate) node: Node,
    pub(crate) partition: Partition,
    pub(crate) quic: Quic,
    pub(crate) http: Http,
    pub(crate) sharding: Sharding,
    pub(crate) telemetry: Telemetry,
}

#[derive(Deserialize)]
pub(crate) struct Cluster {
    pub(crate) first_boot_waits_for_all_nodes: bool,
    pub(crate) replica_bind_ip: Option<String>,
    #[serde(default)]
    pub(crate) front: Front,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Front {
    pub(crate) host: Option<String>,
    pub(crate) ports: FrontPorts,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct FrontPorts {
    pub(crate) tcp: u16,
    pub(crate) websocket: u16,
    pub(crate) quic: u16,
}

#[derive(Deserialize)]
pub(crate) struct Encryption {
    #[serde(default)]
    pub(crate) retired_keys: BTreeSet<String>,
}

#[derive(Deserialize)]
pub(crate) struct Node {
    pub(crate) insecure_network: bool,
    pub(crate) memory_budget: Option<ConfigSize>,
    pub(crate) connections_max: usize,
    pub(crate) login_timeout: ConfigDuration,
    pub(crate) feature_level_max: Option<u8>,
}

#[derive(Deserialize)]
pub(crate) struct Partition {
    pub(crate) default_durability: String,
    pub(crate) flush_delay: ConfigDuration,
    pub(crate) sync_delay: ConfigDuration,
    pub(crate) min_free_space: Option<ConfigSize>,
    pub(crate) scrub_rate: ConfigSize,
    pub(crate) scrub_interval: ConfigDuration,
    pub(crate) compress: bool,
}

#[derive(Deserialize)]
pub(crate) struct Quic {
    pub(crate) keep_alive_interval: ConfigDuration,
    pub(crate) max_idle_timeout: ConfigDuration,
    pub(crate) certificate: QuicCertificate,
}

#[derive(Deserialize)]
pub(crate) struct QuicCertificate {
    pub(crate) self_signed: bool,
    pub(crate) cert_file: String,
    pub(crate) key_file: String,
}

#[derive(Deserialize)]
pub(crate) struct Http {
    pub(crate) web_ui_path: String,
    pub(crate) jwt: HttpJwt,
    pub(crate) tls: HttpTls,
}

#[derive(Deserialize)]
pub(crate) struct HttpTls {
    pub(crate) ca_file: String,
}

#[derive(Deserialize)]
pub(crate) struct HttpJwt {
    pub(crate) jwks_refresh_interval: ConfigDuration,
    pub(crate) jwks_max_age: ConfigDuration,
}

#[derive(Deserialize)]
pub(crate) struct Sharding {
    pub(crate) pin_cores: bool,
}

#[derive(Deserialize)]
pub(crate) struct Telemetry {
    pub(crate) service_name: String,
    pub(crate) logs: Signal,
    pub(crate) traces: Signal,
}

#[derive(Deserialize)]
pub(crate) struct Signal {
    pub(crate) transport: String,
    pub(crate) endpoint: String,
}

impl Config {
    /// `partition.default_durability`. A value that was not validated counts as `persisted`.
    pub(crate) fn default_durability(&self) -> Durability {
        Durability::from_name(&self.added().partition.default_durability)
            .unwrap_or(Durability::Persisted)
    }

    /// Deserializes the whole table, so call it at startup and not for each request.
    pub(crate) fn added(&self) -> Added {
        self.effective.clone().try_into().unwrap_or_else(|_| {
            // The caller deserialized this `Config` or edited its table. A missing or unreadable
            // key has its default.
            let mut table = self.effective.clone();
            structure::check(&mut table, &mut Problems::default(), &mut Vec::new());
            layers::fill(&mut table, layers::defaults());
            table.try_into().expect("the schema has these types")
        })
    }
}
