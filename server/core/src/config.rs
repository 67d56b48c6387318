//! Configuration: the file, the environment, their validation, and the node identity that comes
//! out of them.
//!
//! ```text
//!   file ──────► table ─┐
//!   environment ────────┼─► names and types ─► defaults ─► Config ─► rules
//!   (.env below it) ────┘        │                                    │
//!                                └──────────── problems ◄─────────────┘
//! ```
//!
//! The file is the one of chapter 09. A boot is refused by the first problem; `biplane config
//! check` shows all of them. A node also refuses unsafe settings, which other commands can still
//! read: see [`Config::check_security`].

mod advertised;
mod container;
mod cpu_allocation;
mod encryption;
mod env_file;
mod environment;
mod example;
mod exposure;
mod foreign;
mod front;
mod identity;
mod ineffective;
mod key_variables;
mod layers;
pub mod link_security;
pub mod log_filter;
mod near_miss;
mod problem;
mod quic_address;
pub mod refusal;
mod relative_files;
mod replica_address;
mod resources;
mod schema;
mod secrets;
mod sections;
mod structure;
mod telemetry;
mod typing;
mod validate;
mod values;
mod variables;
mod warning;
mod web;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use biplane_wire::ReplicaId;
use toml::{Table, Value};
use zeroize::{Zeroize as _, Zeroizing};

pub use advertised::{is_host_name, is_loopback};
pub use cpu_allocation::CpuAllocation;
pub use example::example;
pub use exposure::WAIVER_VARIABLE;
pub(crate) use front::Front;
pub use identity::{Identity, Member};
pub use key_variables::KeyVariables;
pub use problem::{Place, Problem};
pub use relative_files::CONFIG_DIR;
pub use resources::MEMORY_BUDGET_MIN;
pub(crate) use resources::PREVIOUS_RELEASE_LEVEL;
pub use secrets::{HIDDEN, without_credentials};
pub use sections::{
    AdvertisedAddress, Cluster, ClusterAuth, ClusterTls, Config, Http, HttpCors, HttpJwt, HttpTls,
    ListenerTls, Logging, Ports, Quic, QuicCertificate, RosterNode, Tcp, WebSocket,
};
pub use telemetry::Export;
pub use validate::HEARTBEAT_TIMEOUT_MIN;
pub use values::{ConfigDuration, ConfigSize, Secret};
pub use values::{Expiry, parse_expiry};
pub use variables::Variables;
pub use variables::is_configuration;
pub use warning::{Warning, WarningKind};
pub use web::{TrustedIssuer, WebSettings};

use problem::Problems;

/// Why a configuration is refused.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the configuration file {}: {source}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// What the operating system said.
        source: std::io::Error,
    },
    /// The file of environment variables cannot be read.
    #[error("cannot read {}: {source}", path.display())]
    DotEnv {
        /// The file.
        path: PathBuf,
        /// Where and why.
        source: dotenvy::Error,
    },
    /// A file that was found by searching belongs to somebody else, who could choose root's login.
    #[error(
        "{} was found by searching, and belongs to user {owner}, who is neither this user nor root",
        path.display()
    )]
    Foreign {
        /// The file.
        path: PathBuf,
        /// Its owner's user id.
        owner: u32,
    },
    /// A rule is broken.
    #[error("configuration{}: {problem}", match path {
        Some(path) => format!(" {}", path.display()),
        None => String::new(),
    })]
    Refused {
        /// The file, when there is one.
        path: Option<PathBuf>,
        /// The first of perhaps several problems.
        problem: Box<Problem>,
    },
    /// The command line does not go with the configuration.
    #[error("{key}: {reason}")]
    Rule {
        /// The flag or key.
        key: String,
        /// What is wrong and what would be right.
        reason: String,
    },
}

impl ConfigError {
    pub fn rule(key: impl Into<String>, reason: impl Into<String>) -> Self {
        Self::Rule {
            key: key.into(),
            reason: reason.into(),
        }
    }
}

/// Everything that was found out about a configuration.
#[derive(Debug)]
pub struct Checked {
    /// What a node would be started with; none when the text cannot be read at all.
    pub config: Option<Config>,
    /// Broken rules, in the order they were found.
    pub problems: Vec<Problem>,
}

impl Config {
    /// Reads and validates the file at `path`, with `variables` laid over it.
    ///
    /// # Errors
    /// [`ConfigError`] with the first rule that fails.
    pub fn load(path: &Path, variables: &Variables) -> Result<Self, ConfigError> {
        let text = read_file(path)?;
        Self::check_file(Some(path), &text, variables).into_config(Some(path))
    }

    /// Reads and validates the file that `variables` name, or else the default file. Only the
    /// default file may be missing, which is a warning.
    ///
    /// # Errors
    /// [`ConfigError`] with the first rule that fails.
    pub fn find(variables: &Variables) -> Result<Self, ConfigError> {
        if let Some(path) = variables.config_file(None)? {
            return Self::load(&path, variables);
        }
        let mut config = Self::check("", variables).into_config(None)?;
        config.warnings.push(Warning::general(format!(
            "there is no configuration file {}; every key has its default",
            variables::CONFIG_DEFAULT
        )));
        Ok(config)
    }

    /// For a caller that reads only some keys.
    pub fn for_keys(
        is_read: impl Fn(&str) -> bool,
        file: Option<&Path>,
        variables: &Variables,
    ) -> Result<Self, ConfigError> {
        let file = variables.config_file(file)?;
        let text = file.as_deref().map(read_file).transpose()?;
        let mut checked = Self::check_file(file.as_deref(), &text.unwrap_or_default(), variables);
        if checked.config.is_some() {
            checked.problems.retain(|problem| is_read(&problem.key));
        }
        checked.into_config(file.as_deref())
    }

    /// Whether the file or a variable sets the key, even to its default value.
    pub fn is_set(
        key: &str,
        file: Option<&Path>,
        variables: &Variables,
    ) -> Result<bool, ConfigError> {
        let file = variables.config_file(file)?;
        let text = file.as_deref().map(read_file).transpose()?;
        let mut problems = Problems::default();
        let mut table = layers::read(&text.unwrap_or_default(), &mut problems);
        environment::overlay(&mut table, variables, &mut problems, &mut Vec::new());
        let is_set = layers::get(&table, key).is_some();
        forget(&mut table);
        Ok(is_set)
    }

    /// Reads and validates a file's text, without an environment.
    ///
    /// # Errors
    /// [`ConfigError`] with the first rule that fails.
    pub fn parse(text: &str) -> Result<Self, ConfigError> {
        Self::check(text, &Variables::default()).into_config(None)
    }

    /// Finds every problem of a file's text with `variables` laid over it.
    pub fn check(text: &str, variables: &Variables) -> Checked {
        Self::check_file(None, text, variables)
    }

    /// Like [`Self::check`], for the text of `file`.
    pub fn check_file(file: Option<&Path>, text: &str, variables: &Variables) -> Checked {
        let mut problems = Problems::default();
        let mut of_variables = variables.warnings();
        of_variables.extend(secrets::invisible(variables.of_iggy()));
        let mut warnings = Vec::from_iter(of_variables.into_iter().map(Warning::general));
        let mut table = layers::read(text, &mut problems);
        if !problems.found.is_empty() {
            return Checked {
                config: None,
                problems: problems.found,
            };
        }
        environment::overlay(&mut table, variables, &mut problems, &mut warnings);
        structure::check(&mut table, &mut problems, &mut warnings);
        for array in schema::ARRAYS {
            // Entries with problems of their own say nothing about the rest.
            if problems.has_below(array) {
                layers::remove(&mut table, array);
            }
        }
        ineffective::check_switches(&table, &mut problems, &mut warnings);
        if let Some(file) = file {
            relative_files::resolve(&mut table, file);
        }
        container::fill(&mut table, variables);
        layers::fill(&mut table, layers::defaults());
        encryption::validate(&table, &mut problems);
        encryption::forget_misplaced_keys(&mut table);
        let config = table.clone().try_into::<Self>();
        forget(&mut table);
        let config = match config {
            Ok(mut config) => {
                config.effective = table;
                validate::validate(&config, &mut problems);
                warnings.extend(validate::without_effect(&config.effective));
                resources::validate(&config, &mut problems);
                telemetry::validate(&config, &mut problems, &mut warnings);
                web::validate(&config, &mut problems, &mut warnings);
                replica_address::validate(&config, &mut problems, &mut warnings);
                front::validate(&config, &mut problems, &mut warnings);
                warnings.extend(quic_address::missing_ports(&config));
                config.warnings = warnings;
                config.sources = refusal::Sources::new(file, &problems);
                Some(config)
            }
            Err(error) => {
                problems.add("", error.message());
                None
            }
        };
        Checked {
            config,
            problems: problems.found,
        }
    }

    /// Wipes the secrets. Nothing asks for them once the keys are derived.
    pub fn forget_secrets(&mut self) {
        self.cluster.auth.shared_secret = Secret::default();
        self.cluster.auth.previous_shared_secret = Secret::default();
        self.http.jwt.encoding_secret = Secret::default();
        self.http.jwt.decoding_secret = Secret::default();
    }

    /// The values in effect as a file, without the secrets.
    pub fn effective_text(&self) -> String {
        let mut shown = self.effective.clone();
        shown
            .iter_mut()
            .for_each(|(_, value)| secrets::hide_credentials(value));
        toml::to_string(&shown).unwrap_or_default()
    }

    /// Records the data folder that the node has opened, in the values in effect.
    pub fn record_data_folder(&mut self, folder: &Path) {
        let path = folder.display().to_string();
        layers::put(&mut self.effective, "path", Value::String(path));
    }

    /// Records the address that a listener was bound to, in the values in effect.
    pub fn bound(&mut self, key: &str, address: SocketAddr) {
        layers::put(&mut self.effective, key, Value::String(address.to_string()));
    }

    /// Records a bound port of the roster entry of `replica`.
    pub fn bound_port(&mut self, replica: ReplicaId, transport: &str, port: u16) {
        let index = self
            .cluster
            .nodes
            .iter()
            .position(|node| node.replica_id == replica.0);
        if let Some(index) = index {
            let path = format!("cluster.nodes[{index}].ports.{transport}");
            layers::put(&mut self.effective, &path, Value::Integer(port.into()));
        }
    }
}

impl Checked {
    pub fn into_config(self, path: Option<&Path>) -> Result<Config, ConfigError> {
        match (self.problems.into_iter().next(), self.config) {
            (None, Some(config)) => Ok(config),
            (Some(problem), _) => Err(ConfigError::Refused {
                path: path.map(Path::to_owned),
                problem: Box::new(problem),
            }),
            (None, None) => Err(ConfigError::rule("configuration", "cannot be read")),
        }
    }
}

/// Reads a configuration file. Its text is wiped when dropped: it may hold secrets.
///
/// # Errors
/// [`ConfigError::Unreadable`].
pub fn read_file(path: &Path) -> Result<Zeroizing<String>, ConfigError> {
    let decode = |bytes: Zeroizing<Vec<u8>>| {
        let (text, _, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
        let text = Zeroizing::new(text.into_owned());
        let cause = "it is not UTF-8; save it in that encoding";
        let error = || std::io::Error::new(std::io::ErrorKind::InvalidData, cause);
        (!is_malformed).then_some(text).ok_or_else(error)
    };
    let read = std::fs::read(path).map(Zeroizing::new).and_then(decode);
    read.map_err(|source| ConfigError::Unreadable {
        path: path.to_owned(),
        source,
    })
}

/// Wipes and removes the secrets of a table.
fn forget(table: &mut Table) {
    fn wipe(value: Value) {
        match value {
            Value::String(mut text) => text.zeroize(),
            Value::Array(entries) => entries.into_iter().for_each(wipe),
            _ => {}
        }
    }
    let secrets = schema::keys().filter(|key| key.kind.is_secret());
    secrets
        .filter_map(|key| layers::remove(table, key.path))
        .for_each(wipe);
}

#[cfg(test)]
mod tests;
