//! Parses the file for `apply`, and finds all problems that need no cluster.

use std::collections::BTreeMap;

use biplane_wire::GroupId;
use serde_json::Value;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::settings;
use super::source::{Problem, Source};
use crate::tools::commands::rights::named::{NamedRights, SWITCHES};
use crate::tools::commands::rights::{self, SCOPED, Scope};
use crate::tools::commands::values;

/// A value with its line in the file.
pub(super) struct Located<T> {
    pub(super) line: usize,
    pub(super) value: T,
}

pub(super) type ByName<T> = BTreeMap<String, Located<T>>;

#[derive(Default)]
pub(super) struct Declaration {
    /// The topics of each stream.
    pub(super) streams: ByName<ByName<Topic>>,
    pub(super) users: ByName<User>,
}

#[derive(Default)]
pub(super) struct Topic {
    pub(super) partitions: Option<Located<u32>>,
    /// Canonical values, by the server's keys.
    pub(super) options: BTreeMap<&'static str, Located<Value>>,
    pub(super) groups: ByName<()>,
}

#[derive(Default)]
pub(super) struct User {
    pub(super) rights: NamedRights,
    /// The streams and topics that those rights name.
    pub(super) scopes: Vec<Located<Scope>>,
}

/// A key of a table with its value, or an element of a list with the list's key.
#[derive(Clone, Copy)]
struct Entry<'a> {
    key: &'a str,
    line: usize,
    value: &'a DeValue<'a>,
}

impl Entry<'_> {
    fn locate<T>(&self, value: T) -> Located<T> {
        Located {
            line: self.line,
            value,
        }
    }

    /// The key, also if it is spelled like a flag, as in `max-size`.
    fn setting(&self) -> String {
        self.key.replace('-', "_")
    }
}

struct Parser<'a> {
    source: &'a Source,
    problems: Vec<Problem>,
}

impl Declaration {
    pub(super) fn parse(source: &Source) -> Result<Self, Vec<Problem>> {
        let document =
            DeTable::parse(&source.text).map_err(|it| vec![syntax_error(source, &it)])?;
        let mut parser = Parser {
            source,
            problems: Vec::new(),
        };
        // A failed `export > FILE` leaves such a file, which every cluster would match.
        if document.get_ref().is_empty() {
            let cause = "the file has neither [streams] nor [users]".to_owned();
            return Err(vec![Problem { line: 1, cause }]);
        }
        let mut declaration = Self::default();
        for entry in parser.entries(document.get_ref()) {
            match entry.key {
                "streams" => declaration.streams = parser.by_name(entry, Parser::stream),
                "users" => declaration.users = parser.by_name(entry, Parser::user),
                _ => parser.unknown(entry, &["streams", "users"]),
            }
        }
        match parser.problems[..] {
            [] => Ok(declaration),
            _ => Err(parser.problems),
        }
    }
}

/// The library's own text would quote the line, which may have a password.
fn syntax_error(source: &Source, error: &toml::de::Error) -> Problem {
    let hint = if source.text.trim_start().starts_with('{') {
        "; `apply` reads TOML, not JSON"
    } else {
        ""
    };
    Problem {
        line: source.line_at(error.span().map_or(0, |span| span.start)),
        cause: format!("invalid TOML: {}{hint}", error.message()),
    }
}

impl<'a> Parser<'a> {
    fn refuse(&mut self, entry: Entry<'_>, cause: String) {
        let line = entry.line;
        self.problems.push(Problem { line, cause });
    }

    /// Records an error as a problem of the entry's value.
    fn checked<T>(&mut self, entry: Entry<'_>, result: Result<T, impl AsRef<str>>) -> Option<T> {
        let refuse = |why: &str| format!("{}: {why}", entry.key);
        result
            .map_err(|why| self.refuse(entry, refuse(why.as_ref())))
            .ok()
    }

    fn unknown(&mut self, entry: Entry<'_>, known: &[&str]) {
        let key = entry.key;
        let lower = entry.setting().to_lowercase();
        let distance = |other: &&&str| strsim::osa_distance(&lower, other);
        let is_meant =
            |other: &&&str| distance(other) <= 2 || settings::file_key(&lower) == **other;
        let cause = if ["password", "token", "secret"]
            .iter()
            .any(|it| lower.contains(it))
        {
            format!(
                "{key}: the file takes no passwords or tokens; see `biplane user password --reset`"
            )
        } else if let Some(meant) = known.iter().filter(is_meant).min_by_key(distance) {
            format!("unknown key {key:?}; did you mean {meant}?")
        } else {
            format!(
                "unknown key {key:?}; the keys here are {}",
                known.join(", ")
            )
        };
        self.refuse(entry, cause);
    }

    fn entries(&self, table: &'a DeTable<'a>) -> Vec<Entry<'a>> {
        let entries = table.iter().map(|(key, value)| Entry {
            key: key.get_ref(),
            line: self.source.line_at(key.span().start),
            value: value.get_ref(),
        });
        entries.collect()
    }

    fn table(&mut self, entry: Entry<'a>) -> Vec<Entry<'a>> {
        let table = entry.value.as_table();
        let table = table.ok_or("must be a table, such as [streams.shop.topics.orders]");
        self.checked(entry, table)
            .map_or(Vec::new(), |table| self.entries(table))
    }

    fn list(&mut self, entry: Entry<'a>) -> Vec<Entry<'a>> {
        let list = entry.value.as_array();
        let list = self.checked(entry, list.ok_or("must be a list, such as [\"name\"]"));
        let element = |value: &'a Spanned<DeValue<'a>>| Entry {
            key: entry.key,
            line: self.source.line_at(value.span().start),
            value: value.get_ref(),
        };
        list.map_or(Vec::new(), |list| list.iter().map(element).collect())
    }

    /// Parses a table whose keys are names.
    fn by_name<T>(&mut self, entry: Entry<'a>, parse: fn(&mut Self, Entry<'a>) -> T) -> ByName<T> {
        let mut all = ByName::new();
        for named in self.table(entry) {
            if let Err(why) = values::name(named.key) {
                self.refuse(named, why);
            }
            all.insert(named.key.to_owned(), named.locate(parse(self, named)));
        }
        all
    }

    fn stream(&mut self, stream: Entry<'a>) -> ByName<Topic> {
        let mut topics = ByName::new();
        for entry in self.table(stream) {
            match entry.key {
                "topics" => topics = self.by_name(entry, Self::topic),
                _ => self.unknown(entry, &["topics"]),
            }
        }
        topics
    }

    fn topic(&mut self, table: Entry<'a>) -> Topic {
        let mut topic = Topic::default();
        for entry in self.table(table) {
            let setting = entry.setting();
            let option = settings::keys().find(|key| settings::file_key(key) == setting);
            match (entry.key, option) {
                ("partitions", _) => {
                    let count = self.checked(entry, partitions(entry.value));
                    topic.partitions = count.map(|count| entry.locate(count));
                }
                ("groups", _) => {
                    for group in self.list(entry) {
                        let name = self.checked(group, name(group.value));
                        topic.groups.extend(name.map(|it| (it, group.locate(()))));
                    }
                }
                (_, Some(key)) if topic.options.contains_key(key) => {
                    self.refuse(entry, format!("{setting} is given twice"));
                }
                (_, Some(key)) => {
                    let value = text(entry.value).and_then(|text| settings::parse(key, &text));
                    let value = self.checked(entry, value);
                    topic
                        .options
                        .extend(value.map(|it| (key, entry.locate(it))));
                }
                (_, None) => {
                    let mut known = vec!["partitions", "groups"];
                    known.extend(settings::keys().map(settings::file_key));
                    self.unknown(entry, &known);
                }
            }
        }
        topic
    }

    fn user(&mut self, table: Entry<'a>) -> User {
        let mut user = User::default();
        for entry in self.table(table) {
            if let Some(kind) = SCOPED.iter().find(|kind| kind.name == entry.key) {
                for element in self.list(entry) {
                    if let Some(scope) = self.checked(element, scope(element.value)) {
                        user.rights.add_scoped(kind, scope.clone());
                        user.scopes.push(element.locate(scope));
                    }
                }
            } else if let Some(switch) = SWITCHES.iter().find(|it| it.name == entry.key) {
                let is_on = entry.value.as_bool();
                let is_on = is_on.ok_or("must be true or false, without quotes");
                if self.checked(entry, is_on) == Some(true) {
                    user.rights.add_switch(switch);
                }
            } else {
                let mut known = Vec::from_iter(SCOPED.iter().map(|kind| kind.name));
                known.extend(SWITCHES.iter().map(|switch| switch.name));
                self.unknown(entry, &known);
            }
        }
        user
    }
}

/// Returns a single value as it would be typed after a flag.
fn text(value: &DeValue<'_>) -> Result<String, String> {
    match value {
        DeValue::String(text) => Ok(text.trim().to_owned()),
        DeValue::Boolean(truth) => Ok(truth.to_string()),
        DeValue::Integer(number) => i128::from_str_radix(number.as_str(), number.radix())
            .map(|number| number.to_string())
            .map_err(|_| "the number is too large".to_owned()),
        other => Err(format!(
            "takes a text or a whole number, and no {}",
            other.type_str()
        )),
    }
}

fn partitions(value: &DeValue<'_>) -> Result<u32, String> {
    const MAX: u32 = GroupId::PARTITION_COUNT_MAX;
    let count = text(value).ok().and_then(|text| text.parse().ok());
    count
        .filter(|count| *count <= MAX)
        .ok_or_else(|| format!("must be a whole number from 1 to {MAX}"))
}

fn name(value: &DeValue<'_>) -> Result<String, String> {
    values::name(value.as_str().ok_or("a name needs quotes")?)
}

/// Parses `"shop"` or `"shop/orders"`. A stream whose name has a slash needs the form
/// `{ stream = "a/b", topic = "c" }`.
fn scope(value: &DeValue<'_>) -> Result<Scope, String> {
    const FORMS: &str = "write \"STREAM\", \"STREAM/TOPIC\" or { stream = \"A\", topic = \"B\" }";
    if let Some(text) = value.as_str() {
        return rights::scope(text);
    }
    let (mut stream, mut topic) = (None, None);
    for (key, value) in value.as_table().ok_or(FORMS)? {
        let key: &str = key.get_ref();
        match key {
            "stream" => stream = Some(name(value.get_ref())?),
            "topic" => topic = Some(name(value.get_ref())?),
            _ => return Err(FORMS.to_owned()),
        }
    }
    let stream = stream.ok_or(FORMS)?;
    Ok(Scope { stream, topic })
}
