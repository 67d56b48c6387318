//! What can be wrong with a configuration, and where the value was set.

use std::collections::BTreeMap;
use std::fmt;

use http::Uri;

use super::ineffective;
use super::refusal::Refusal;

/// Where a value comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Place {
    /// A line of the file, from 1.
    Line(usize),
    /// An environment variable.
    Variable(String),
    /// Neither the file nor a variable sets it: the default.
    Default,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Line(line) => write!(f, "line {line}"),
            Self::Variable(name) => f.write_str(name),
            Self::Default => f.write_str("default"),
        }
    }
}

/// One broken rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// Where the value was set.
    pub place: Place,
    /// Dotted path of the key; empty for a text that is no TOML.
    pub key: String,
    /// The value as the file would write it; none where it may be a secret, or there is none.
    pub value: Option<String>,
    /// What is wrong and what would be right.
    pub rule: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.place)?;
        if !self.key.is_empty() {
            f.write_str(&self.key)?;
            if let Some(value) = &self.value {
                write!(f, " = {value}")?;
            }
            f.write_str(": ")?;
        }
        f.write_str(&self.rule)
    }
}

/// The problems of one configuration in the order they were found.
#[derive(Debug, Default)]
pub(super) struct Problems {
    /// The problems found so far.
    pub(super) found: Vec<Problem>,
    /// Security settings that protect nothing.
    pub(super) ineffective: Vec<Refusal>,
    /// Where each value of the file and the environment was set, by its path with indices.
    pub(super) places: BTreeMap<String, Place>,
    /// The values of known keys as text, without those that may be secrets.
    pub(super) values: BTreeMap<String, String>,
}

impl Problems {
    /// Records that `key` breaks `rule`.
    pub(super) fn add(&mut self, key: &str, rule: impl Into<String>) {
        self.found.push(Problem {
            place: self.place(key),
            key: key.to_owned(),
            value: self.values.get(key).cloned(),
            rule: rule.into(),
        });
    }

    /// Records that the unknown setting `key` was probably meant as the security key `intended`.
    pub(super) fn add_near_miss(&mut self, key: &str, intended: &str, rule: &str) {
        let caution = ineffective::caution(intended);
        let rule = format!("{rule} To go on without it, remove this setting{caution}");
        self.add_ineffective(key, rule, Vec::new());
    }

    /// Records a security setting without effect. The keys of `depends_on` could give it one.
    pub(super) fn add_ineffective(&mut self, key: &str, rule: String, depends_on: Vec<String>) {
        let problem = Problem {
            place: self.place(key),
            key: key.to_owned(),
            value: None,
            rule,
        };
        self.ineffective.push(Refusal {
            problem,
            depends_on,
        });
    }

    /// Records that `key` breaks `rule`, unless `holds` is true.
    pub(super) fn check(&mut self, holds: bool, key: &str, rule: impl Into<String>) {
        if !holds {
            self.add(key, rule);
        }
    }

    /// Records a problem for a URL that this server cannot request. One with credentials is not
    /// repeated.
    pub(super) fn check_url(&mut self, key: &str, url: &str) {
        let uri = url.parse::<Uri>().ok();
        let authority = uri.as_ref().and_then(Uri::authority);
        if authority.map_or(url, |it| it.as_str()).contains('@') {
            self.values.remove(key);
            return self.add(key, "must not contain a user name or password");
        }
        let scheme = uri.as_ref().and_then(Uri::scheme_str);
        let is_valid = matches!(scheme, Some("http" | "https"))
            && authority.is_some_and(|it| !it.host().is_empty());
        self.check(is_valid, key, "must be an http:// or https:// URL");
    }

    /// The place of a key or, where it was not set, of the nearest table around it.
    fn place(&self, key: &str) -> Place {
        let mut path = key;
        loop {
            if let Some(place) = self.places.get(path) {
                return place.clone();
            }
            match path.rfind(['.', '[']) {
                Some(end) => path = &path[..end],
                None => return Place::Default,
            }
        }
    }

    /// True when a key below `prefix` has a problem.
    pub(super) fn has_below(&self, prefix: &str) -> bool {
        self.found
            .iter()
            .any(|problem| problem.key.starts_with(prefix))
    }
}
