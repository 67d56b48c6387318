//! Environment variables: the process's own, with those of a `.env` file below them (chapter 09
//! sections 1 and 2).

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fmt;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::{ConfigError, environment, secrets};

/// Names that are accepted and are not keys.
const EXEMPT: [&str; 14] = [
    "IGGY_CONFIG_PATH",
    "IGGY_ENV_PATH",
    "IGGY_DISPLAY_CONFIG",
    "IGGY_ROOT_USERNAME",
    "IGGY_ROOT_PASSWORD",
    "IGGY_SHARD_RUNTIME_CAPACITY",
    "IGGY_SHARD_EVENT_INTERVAL",
    "IGGY_HOME",
    "IGGY_USERNAME",
    "IGGY_PASSWORD",
    "IGGY_CI_BUILD",
    "IGGY_TEST_VERBOSE",
    "IGGY_TEST_CLUSTER_NODES",
    "IGGY_TEST_CLEANUP_DISABLED",
];
const EXEMPT_PREFIXES: [&str; 3] = ["IGGY_CONNECTORS_", "IGGY_KAFKA_", "IGGY_MCP_"];
/// Names the `.env` file.
const ENV_PATH: &str = "IGGY_ENV_PATH";
/// Names the configuration file.
const CONFIG_PATH: &str = "IGGY_CONFIG_PATH";
/// The configuration file where nothing names one.
pub(super) const CONFIG_DEFAULT: &str = "core/server/config.toml";

/// Variables by name. An empty one counts as unset.
#[derive(Clone, Default)]
pub struct Variables {
    named: BTreeMap<String, String>,
    /// The names whose values come from the configuration file.
    defaulted: BTreeSet<String>,
    /// The `.env` file that was read.
    env_file: Option<PathBuf>,
    /// The name and a description of each of its variables that may not mean what it seems to.
    doubts: Vec<(String, String)>,
}

/// Names only: a value may be a secret.
impl fmt::Debug for Variables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.named.keys()).finish()
    }
}

impl Variables {
    /// Returns the variables of this process, with those of the `.env` file as a fallback.
    ///
    /// # Errors
    /// [`ConfigError::DotEnv`] when that file is named or exists, and cannot be read,
    /// [`ConfigError::Foreign`] when it was found by searching and is another user's, and
    /// [`ConfigError::Rule`] when the line of a secret has become part of another variable.
    pub fn of_process() -> Result<Self, ConfigError> {
        let own = std::env::vars_os().filter_map(|(name, value)| {
            // A name or value that is not UTF-8 cannot be one of this server's variables.
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        let own = Self::of(own);
        // The error for a missing file shows the variable that names it.
        own.check_joined_lines()?;
        let variables = own.with_env_file()?;
        variables.check_joined_lines()?;
        Ok(variables)
    }

    /// Refuses a variable that messages show, if it contains the assignment of a secret.
    fn check_joined_lines(&self) -> Result<(), ConfigError> {
        let is_shown = |name: &str| match environment::key_of(name) {
            Some((_, kind)) => !kind.is_secret(),
            None => [CONFIG_PATH, ENV_PATH, "IGGY_ROOT_USERNAME", "RUST_LOG"].contains(&name),
        };
        for (name, value) in self.named.iter().filter(|(_, value)| value.contains('=')) {
            if let Some(secret) = secrets::assigned_within(value).filter(|_| is_shown(name)) {
                let reason = format!(
                    "its value contains {secret}; put each variable on a line of its own, and \
                     close all quotes"
                );
                return Err(ConfigError::rule(name, reason));
            }
        }
        Ok(())
    }

    /// Adds the variables of the `.env` file as a fallback. That is the file which these variables
    /// name, or else the one in the working directory or a parent of it.
    pub(super) fn with_env_file(self) -> Result<Self, ConfigError> {
        let mut variables = self;
        let Some(path) = variables.file(ENV_PATH, ".env")? else {
            return Ok(variables);
        };
        let failed = |source| ConfigError::DotEnv {
            path: path.clone(),
            source: dotenvy::Error::Io(source),
        };
        let bytes = zeroize::Zeroizing::new(std::fs::read(&path).map_err(failed)?);
        let file = super::env_file::parse(&bytes).map_err(failed)?;
        for (name, doubt) in file.doubts {
            if variables.get(&name).is_none() {
                let doubt = format!("{}: {doubt}", path.display());
                variables.doubts.push((name, doubt));
            }
        }
        for (name, value) in file.variables {
            if !value.is_empty() {
                variables.named.entry(name).or_insert(value);
            }
        }
        variables.env_file = Some(path);
        Ok(variables)
    }

    /// Creates the variables from pairs of name and value.
    pub fn of(pairs: impl IntoIterator<Item = (String, String)>) -> Self {
        let named = pairs
            .into_iter()
            .filter(|(_, value)| !value.is_empty())
            .collect();
        Self {
            named,
            ..Self::default()
        }
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        self.doubts.iter().map(|(_, it)| it.clone()).collect()
    }

    /// Says how the `.env` file has changed the value of a variable, if it has.
    pub fn doubt_about(&self, name: &str) -> Option<&str> {
        let found = self.doubts.iter().find(|(of, _)| of == name);
        found.map(|(_, doubt)| doubt.as_str())
    }

    /// The `.env` file that was read, if any.
    pub fn env_file(&self) -> Option<&Path> {
        self.env_file.as_deref()
    }

    /// A variable that is set and not empty.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.named.get(name).map(String::as_str)
    }

    /// Sets a variable unless it is set.
    pub(super) fn set_default(&mut self, name: &str, value: &str) {
        if !self.named.contains_key(name) {
            self.named.insert(name.to_owned(), value.to_owned());
            self.defaulted.insert(name.to_owned());
        }
    }

    /// Whether the process or its `.env` file has set this variable.
    pub(super) fn is_given(&self, name: &str) -> bool {
        self.named.contains_key(name) && !self.defaulted.contains(name)
    }

    /// The names of all variables.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.named.keys().map(String::as_str)
    }

    /// All whose name begins with `IGGY_`.
    pub(super) fn of_iggy(&self) -> impl Iterator<Item = (&str, &str)> {
        self.named
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()))
            .filter(|(name, _)| name.starts_with("IGGY_"))
    }

    /// The configuration file: `given`, or the one that a variable names, or else the default one
    /// if that exists.
    pub(crate) fn config_file(&self, given: Option<&Path>) -> Result<Option<PathBuf>, ConfigError> {
        match given {
            Some(file) => Ok(Some(file.to_owned())),
            None => self.file(CONFIG_PATH, CONFIG_DEFAULT),
        }
    }

    /// The file that `variable` names, or else `default` if that exists. A named file is returned
    /// even if it is missing, so that reading it fails.
    fn file(&self, variable: &str, default: &str) -> Result<Option<PathBuf>, ConfigError> {
        let named = self.get(variable).map(Path::new);
        let found = search(named.unwrap_or(Path::new(default)));
        if let Some(found) = found
            .as_deref()
            .filter(|_| !named.is_some_and(Path::is_file))
        {
            check_owner(found)?;
        }
        Ok(found.or(named.map(Path::to_owned)))
    }

    /// The effective configuration goes to the log unless this says otherwise.
    pub fn display_config(&self) -> bool {
        self.get("IGGY_DISPLAY_CONFIG")
            .is_none_or(|text| text == "1" || text.eq_ignore_ascii_case("true"))
    }
}

pub(super) fn is_exempt(name: &str) -> bool {
    EXEMPT.contains(&name)
        || EXEMPT_PREFIXES
            .iter()
            .any(|prefix| name.starts_with(prefix))
}

/// True for the name of a variable that a configuration is read from.
pub fn is_configuration(name: &OsStr) -> bool {
    name.to_str().is_some_and(|name| {
        name.starts_with("IGGY_") && (!is_exempt(name) || name == CONFIG_PATH || name == ENV_PATH)
    })
}

/// Anybody can write to some parent folders, such as `/tmp`. The owner of a link counts too.
fn check_owner(path: &Path) -> Result<(), ConfigError> {
    let trusted = [0, rustix::process::geteuid().as_raw()];
    let entries = [path.symlink_metadata(), path.metadata()];
    let mut owners = entries.into_iter().flatten().map(|entry| entry.uid());
    match owners.find(|owner| !trusted.contains(owner)) {
        None => Ok(()),
        Some(owner) => Err(ConfigError::Foreign {
            path: path.to_owned(),
            owner,
        }),
    }
}

/// A relative path is looked for in the working directory and then in each of its parents.
fn search(wanted: &Path) -> Option<PathBuf> {
    if wanted.is_absolute() {
        return wanted.is_file().then(|| wanted.to_owned());
    }
    let working = std::env::current_dir().ok()?;
    working
        .ancestors()
        .map(|folder| folder.join(wanted))
        .find(|path| path.is_file())
}
