//! Names and types: every value of the file and the environment belongs to a key and reads as its
//! type says, or there is a problem. What is left fits the structs of [`super::sections`].

use toml::{Table, Value};

use super::foreign::{EXTERNAL_AUTH_TABLE, SettingClassifier, SettingEffect};
use super::layers::{get, join, pattern};
use super::near_miss;
use super::problem::{Place, Problems};
use super::schema::{self, Key, Kind};
use super::secrets;
use super::values::{ConfigDuration, ConfigSize, parse_expiry};
use super::warning::Warning;

/// Checks `table` and takes out what cannot be read.
pub(super) fn check(table: &mut Table, problems: &mut Problems, warnings: &mut Vec<Warning>) {
    let mut checker = Checker {
        classifier: SettingClassifier::of(table),
        problems,
        warnings,
    };
    checker.table("", table);
}

struct Checker<'a> {
    classifier: SettingClassifier,
    problems: &'a mut Problems,
    warnings: &'a mut Vec<Warning>,
}

impl Checker<'_> {
    fn table(&mut self, path: &str, table: &mut Table) {
        let names: Vec<String> = table.keys().cloned().collect();
        for name in names {
            let below = join(path, &name);
            let Some(value) = table.get_mut(&name) else {
                continue;
            };
            if name.contains('.') && is_known(&pattern(&below)) {
                self.quoted(&below);
                table.remove(&name);
            } else if !self.keep(path, &below, value) {
                table.remove(&name);
            }
        }
    }

    /// False when the value is to be taken out.
    fn keep(&mut self, parent: &str, path: &str, value: &mut Value) -> bool {
        let shape = pattern(path);
        if let Some((_, instead)) = schema::REMOVED.iter().find(|(name, _)| *name == shape) {
            self.problems.add(path, *instead);
            return false;
        }
        if schema::OLD_TABLES.contains(&shape.as_str()) {
            let gone = value.as_table_mut();
            // Some keys of these tables have moved, and the operator must be told where.
            if let Some(table) = gone {
                self.table(path, table);
            }
            self.warnings.push(Warning::general(format!(
                "[{path}] has no effect in this server"
            )));
            return false;
        }
        if let Some(key) = schema::find(&shape) {
            return self.leaf(path, key, value);
        }
        if schema::ARRAYS.contains(&shape.as_str()) {
            return self.entries(path, value);
        }
        let prefix = format!("{shape}.");
        if schema::keys().any(|key| key.path.starts_with(&prefix)) {
            let Value::Table(table) = value else {
                self.problems
                    .add(path, format!("[{path}] is a table of keys"));
                return false;
            };
            self.table(path, table);
            return true;
        }
        match value {
            Value::Table(table) if path == EXTERNAL_AUTH_TABLE => self.table(path, table),
            _ => self.unknown(parent, path, value),
        }
        false
    }

    /// Outside the closed tables even a demand is only a warning: earlier releases booted with such
    /// files.
    fn unknown(&mut self, parent: &str, path: &str, value: &Value) {
        let is_closed = schema::CLOSED.contains(&pattern(parent).as_str());
        let no_such_key = |key| format!("there is no such key; did you mean {key}?");
        let effect = self.classifier.key(&pattern(path), value);
        match (effect, first_near_miss(path, value)) {
            (Some(SettingEffect::Harmless(reason)), _) => {
                let warning = format!("{path} has no effect: {reason}");
                self.warnings.push(Warning::general(warning));
            }
            (Some(SettingEffect::Demand(rule)), _) if is_closed => self.problems.add(path, rule),
            (_, Some((_, key))) if is_closed => self.problems.add(path, no_such_key(key)),
            (_, None) if is_closed => self.problems.add(path, "there is no such key"),
            (_, Some((written, key))) => {
                self.problems
                    .add_near_miss(&written, key, &no_such_key(key));
            }
            (_, None) => {
                let warning = format!("{path} is not a key of this server and has no effect");
                self.warnings.push(Warning::general(warning));
            }
        }
    }

    /// Reports a known path in quotes, such as `"tls.enabled" = true` in `[http]`. To TOML that is
    /// one name with a dot in it. Only a security key keeps a node from starting.
    fn quoted(&mut self, path: &str) {
        let rule = "quotes make this one name, which is no key; remove the quotes";
        let shape = pattern(path);
        let mut keys = schema::keys().filter(|key| is_at_or_below(key.path, &shape));
        if let Some(key) = keys.find(|key| near_miss::is_security_key(key)) {
            self.problems
                .add_near_miss(path, key.path, &format!("{rule}."));
        } else {
            self.warnings
                .push(Warning::general(format!("{path} has no effect: {rule}")));
        }
    }

    /// Records the value for messages, too. Only a known key gets here: an unknown one may be a
    /// misspelled or misplaced secret.
    fn leaf(&mut self, path: &str, key: &Key, value: &mut Value) -> bool {
        if !key.kind.is_secret() && secrets::replace_private_key(value) {
            let warning = format!("{path} holds a private key; set it to the path of a file");
            self.warnings.push(Warning::general(warning));
        }
        let is_hidden = secrets::may_hold_secret(key.path);
        if !is_hidden {
            let mut shown = value.clone();
            secrets::hide_credentials(&mut shown);
            self.problems
                .values
                .insert(path.to_owned(), shown.to_string());
        }
        let from_variable = matches!(self.problems.places.get(path), Some(Place::Variable(_)));
        if let Err(mut rule) = read(key, value, from_variable) {
            // The rules of durations and sizes quote the text.
            if let Some(text) = value.as_str().filter(|_| is_hidden) {
                rule = rule.replace(&format!("\"{text}\""), "the value");
            }
            self.problems.add(path, rule);
            return false;
        }
        true
    }

    fn entries(&mut self, path: &str, value: &mut Value) -> bool {
        let Value::Array(entries) = value else {
            self.problems
                .add(path, format!("is an array of tables: write [[{path}]]"));
            return false;
        };
        let shape = format!("{}[]", pattern(path));
        for (index, entry) in entries.iter_mut().enumerate() {
            let path = format!("{path}[{index}]");
            let Value::Table(table) = entry else {
                self.problems.add(&path, "is a table of keys");
                continue;
            };
            self.table(&path, table);
            for key in schema::keys().filter(|key| key.mandatory) {
                let Some(name) = key.path.strip_prefix(&format!("{shape}.")) else {
                    continue;
                };
                let missing = !name.contains("[]") && get(table, name).is_none();
                let wrong = self.problems.has_below(&format!("{path}.{name}"));
                if missing && !wrong {
                    self.problems
                        .add(&format!("{path}.{name}"), "is mandatory in every entry");
                }
            }
        }
        true
    }
}

fn is_at_or_below(key: &str, shape: &str) -> bool {
    let rest = key.strip_prefix(shape);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
}

/// Whether the schema has a key or a table with this path.
fn is_known(shape: &str) -> bool {
    schema::keys().any(|key| is_at_or_below(key.path, shape))
}

/// Searches an unknown key or table for a setting that was probably meant as a security key.
/// Returns the setting's path and that key.
fn first_near_miss(path: &str, value: &Value) -> Option<(String, &'static str)> {
    match value {
        Value::Table(table) => {
            // A table's boolean keys show best what was meant, so they are searched first.
            let (flags, others): (Vec<_>, Vec<_>) = table.iter().partition(|(_, it)| it.is_bool());
            let mut entries = flags.into_iter().chain(others);
            entries.find_map(|(name, value)| first_near_miss(&join(path, name), value))
        }
        Value::Array(entries) if entries.iter().any(Value::is_table) => entries
            .iter()
            .enumerate()
            .find_map(|(index, entry)| first_near_miss(&format!("{path}[{index}]"), entry)),
        _ => Some((path.to_owned(), near_miss::intended_key(path, value)?)),
    }
}

/// Reads a value as its key wants it and brings it into the form the structs take.
fn read(key: &Key, value: &mut Value, from_variable: bool) -> Result<(), String> {
    let string = |what: &str| format!("must be a string{what}");
    match key.kind {
        Kind::Text | Kind::Secret => value.as_str().map(drop).ok_or_else(|| string("")),
        Kind::Flag => match value {
            Value::Boolean(_) => Ok(()),
            _ => Err("must be true or false".to_owned()),
        },
        Kind::Whole(max) => {
            let number = value
                .as_integer()
                .and_then(|number| u64::try_from(number).ok());
            match number {
                Some(0) if key.path.contains(".ports.") || key.path.ends_with("[].user_id") => {
                    Err("must not be 0".to_owned())
                }
                Some(number) if number <= max => Ok(()),
                _ => Err(format!("must be a whole number of 0..={max}")),
            }
        }
        Kind::Duration => {
            let text = value
                .as_str()
                .ok_or_else(|| string(" with a unit, such as \"5s\""))?;
            ConfigDuration::parse(text).map(drop)
        }
        Kind::Size => {
            if let (Value::Integer(number), true) = (&*value, from_variable) {
                *value = Value::String(number.to_string());
            }
            let text = value
                .as_str()
                .ok_or_else(|| string(", such as \"64 MiB\""))?;
            ConfigSize::parse(text).map(drop)
        }
        Kind::Texts | Kind::Secrets => {
            let texts = value
                .as_array()
                .map(|array| array.iter().all(Value::is_str));
            match texts {
                Some(true) => Ok(()),
                _ => Err("must be an array of strings".to_owned()),
            }
        }
        Kind::CpuAllocation => {
            if let Value::Integer(number) = value {
                *value = Value::String(number.to_string());
            }
            let text = value.as_str().ok_or_else(|| string(" or a number"))?;
            super::CpuAllocation::parse(text).map(drop)
        }
        Kind::Expiry => {
            let text = value.as_str().ok_or_else(|| string(", such as \"1 h\""))?;
            parse_expiry(text).map(drop)
        }
    }
}
