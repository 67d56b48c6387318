//! Settings with which a node refuses to start because they are unsafe: see `exposure` and
//! `ineffective`. They are kept apart from the broken rules, so that `restore`, `recover`
//! and standbys, which open no port, still read such a configuration.
//!
//! A command may lack the variables of the node's service. So the node writes the names of those
//! that it has into a comment of `current_config.toml`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::foreign::variable_of;
use super::problem::{Place, Problem, Problems};
use super::{Config, ConfigError, Variables, environment, exposure};

const COMMENT: &str = "# Settings from variables:";

/// A reason not to start.
#[derive(Debug, Clone)]
pub struct Refusal {
    pub problem: Problem,
    /// The keys with which a different value would lift it.
    pub(super) depends_on: Vec<String>,
}

/// What only the file and the variables show, and the typed settings do not.
#[derive(Debug, Clone, Default)]
pub(super) struct Sources {
    file: Option<PathBuf>,
    places: BTreeMap<String, Place>,
    values: BTreeMap<String, String>,
    ineffective: Vec<Refusal>,
}

impl Sources {
    pub(super) fn new(file: Option<&Path>, problems: &Problems) -> Self {
        Self {
            file: file.map(Path::to_owned),
            places: problems.places.clone(),
            values: problems.values.clone(),
            ineffective: problems.ineffective.clone(),
        }
    }

    pub(super) fn problem(&self, key: &str, rule: String) -> Problem {
        Problem {
            place: self.places.get(key).cloned().unwrap_or(Place::Default),
            key: key.to_owned(),
            value: self.values.get(key).cloned(),
            rule,
        }
    }
}

impl Config {
    /// The file that was read, if any.
    pub fn file(&self) -> Option<&Path> {
        self.sources.file.as_deref()
    }

    /// Returns every unsafe setting. A mistyped key comes first, since it may cause the others.
    pub fn refusals(&self) -> Vec<Refusal> {
        [self.sources.ineffective.clone(), exposure::refusals(self)].concat()
    }

    /// Checks that a node may start with these settings.
    ///
    /// # Errors
    /// [`ConfigError::Refused`] for the first listener or link beyond loopback that lacks TLS or
    /// authentication, or security setting that has no effect.
    pub fn check_security(&self) -> Result<(), ConfigError> {
        match self.refusals().into_iter().next() {
            None => Ok(()),
            Some(refusal) => Err(ConfigError::Refused {
                path: self.sources.file.clone(),
                problem: Box::new(refusal.problem),
            }),
        }
    }
}

/// Returns the comment for the `current_config.toml` of a node with these variables.
pub fn comment(variables: &Variables) -> String {
    let names = variables.of_iggy().map(|(name, _)| name);
    let names =
        names.filter(|name| variables.is_given(name) && environment::key_of(name).is_some());
    format!("{COMMENT} {}\n", Vec::from_iter(names).join(" "))
}

impl Refusal {
    /// Returns a variable that would lift this refusal of `edited`, if the node probably has it and
    /// the command, whose variables are `own`, does not. `running` is the text of the node's
    /// configuration, if the command can read it.
    pub fn hidden_variable(&self, running: Option<&str>, own: &Variables) -> Option<String> {
        self.depends_on.iter().rev().find_map(|key| {
            let name = format!("IGGY_{}", variable_of(key));
            let node_has_it = running.is_none_or(|text| {
                let names = text.lines().find_map(|line| line.strip_prefix(COMMENT));
                names.is_some_and(|names| names.split(' ').any(|it| it == name))
            });
            (node_has_it && !own.is_given(&name)).then_some(name)
        })
    }
}
