//! Merges the sources of a configuration: the file, with the position of each value, then the
//! environment, and the defaults for keys that neither sets.

use toml::de::{DeTable, DeValue};
use toml::{Spanned, Table, Value};

use super::problem::{Place, Problem, Problems};
use super::schema;

/// Reads a file's text and records the position of each value.
pub(super) fn read(text: &str, problems: &mut Problems) -> Table {
    let (document, errors) = DeTable::parse_recoverable(text);
    for error in &errors {
        problems.found.push(describe(text, error));
    }
    let mut reader = Reader { text, problems };
    reader.table("", document.get_ref())
}

/// Describes a syntax error by position, key and reason. The library's message would quote the
/// whole line, which may hold a secret, and this text goes to the log.
fn describe(text: &str, error: &toml::de::Error) -> Problem {
    let start = error.span().map_or(0, |span| span.start);
    let line = line_of(text, start);
    let key = text
        .lines()
        .nth(line - 1)
        .and_then(|text| text.split_once('='));
    // A line with only a base64 secret has an `=` too.
    let is_known = |name: &&str| schema::keys().any(|key| key.path.ends_with(*name));
    let key = key.map(|(key, _)| key.trim()).filter(is_known);
    Problem {
        place: Place::Line(line),
        key: key.unwrap_or_default().to_owned(),
        value: None,
        rule: format!("invalid TOML: {}", error.message()),
    }
}

fn line_of(text: &str, offset: usize) -> usize {
    let before = &text.as_bytes()[..offset.min(text.len())];
    before.iter().filter(|byte| **byte == b'\n').count() + 1
}

struct Reader<'a> {
    text: &'a str,
    problems: &'a mut Problems,
}

impl Reader<'_> {
    fn table(&mut self, path: &str, table: &DeTable<'_>) -> Table {
        let mut read = Table::new();
        for (name, value) in table {
            let below = join(path, name.get_ref());
            let line = line_of(self.text, name.span().start);
            self.problems
                .places
                .insert(below.clone(), Place::Line(line));
            let value = self.value(&below, value);
            read.insert(name.get_ref().to_string(), value);
        }
        read
    }

    fn value(&mut self, path: &str, value: &Spanned<DeValue<'_>>) -> Value {
        match value.get_ref() {
            DeValue::Table(table) => Value::Table(self.table(path, table)),
            DeValue::Array(array) => {
                let entries = array.iter().enumerate().map(|(index, entry)| {
                    let below = format!("{path}[{index}]");
                    let line = line_of(self.text, entry.span().start);
                    self.problems
                        .places
                        .insert(below.clone(), Place::Line(line));
                    self.value(&below, entry)
                });
                Value::Array(entries.collect())
            }
            DeValue::String(text) => Value::String(text.to_string()),
            DeValue::Boolean(flag) => Value::Boolean(*flag),
            DeValue::Datetime(moment) => Value::Datetime(*moment),
            DeValue::Integer(number) => i64::from_str_radix(number.as_str(), number.radix())
                .map_or(Value::Float(f64::MAX), Value::Integer),
            DeValue::Float(number) => Value::Float(number.as_str().parse().unwrap_or(f64::NAN)),
        }
    }
}

pub(super) fn join(path: &str, name: &str) -> String {
    if path.is_empty() {
        name.to_owned()
    } else {
        format!("{path}.{name}")
    }
}

/// A path with every index taken out: `cluster.nodes[2].ip` is `cluster.nodes[].ip`.
pub(super) fn pattern(path: &str) -> String {
    let mut pattern = String::with_capacity(path.len());
    let mut inside = false;
    for c in path.chars() {
        inside = inside && c != ']';
        if !inside {
            pattern.push(c);
        }
        inside = inside || c == '[';
    }
    pattern
}

/// Puts a value at a path; tables and array entries on the way are made where they are missing,
/// and skipped entries are empty.
pub(super) fn put(table: &mut Table, path: &str, value: Value) {
    let mut whole = Value::Table(std::mem::take(table));
    let mut place = &mut whole;
    for step in path.split(['.', '[']) {
        place = match step.strip_suffix(']') {
            None => {
                if !place.is_table() {
                    *place = Value::Table(Table::new());
                }
                let Value::Table(table) = place else { return };
                table.entry(step).or_insert(Value::Table(Table::new()))
            }
            Some(index) => {
                let index = index.parse().unwrap_or(0);
                if !place.is_array() {
                    *place = Value::Array(Vec::new());
                }
                let Value::Array(array) = place else { return };
                while array.len() <= index {
                    array.push(Value::Table(Table::new()));
                }
                &mut array[index]
            }
        };
    }
    *place = value;
    if let Value::Table(whole) = whole {
        *table = whole;
    }
}

/// The value at a path that has no index.
pub(super) fn get<'a>(table: &'a Table, path: &str) -> Option<&'a Value> {
    match path.split_once('.') {
        Some((name, rest)) => get(table.get(name)?.as_table()?, rest),
        None => table.get(path),
    }
}

/// Removes and returns the value at a path that has no index.
pub(super) fn remove(table: &mut Table, path: &str) -> Option<Value> {
    match path.split_once('.') {
        Some((name, rest)) => remove(table.get_mut(name)?.as_table_mut()?, rest),
        None => table.remove(path),
    }
}

/// The default of every key that has one.
pub(super) fn defaults() -> Table {
    let mut table = Table::new();
    for key in schema::keys().filter(|key| !key.default.is_empty()) {
        // A default that does not read is caught by the test that reads all of them.
        let value = toml::from_str::<Table>(&format!("value = {}", key.default));
        if let Some(value) = value.ok().and_then(|mut table| table.remove("value")) {
            put(&mut table, key.path, value);
        }
    }
    // Arrays of which no key has a default.
    put(&mut table, "cluster.nodes", Value::Array(Vec::new()));
    put(
        &mut table,
        "http.jwt.trusted_issuers",
        Value::Array(Vec::new()),
    );
    table
}

/// Adds the keys of `below` that `table` lacks.
pub(super) fn fill(table: &mut Table, below: Table) {
    for (name, value) in below {
        match (table.get_mut(&name), value) {
            (None, value) => {
                table.insert(name, value);
            }
            (Some(Value::Table(table)), Value::Table(below)) => fill(table, below),
            (Some(_), _) => {}
        }
    }
}

/// Whether a section says `enabled = true`.
pub(super) fn is_enabled(table: &Table, section: &str) -> bool {
    get(table, &format!("{section}.enabled")) == Some(&Value::Boolean(true))
}
