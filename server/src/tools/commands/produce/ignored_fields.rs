//! Warns of the fields in the input of `--from-json` that no message keeps.

use std::collections::BTreeSet;

use crate::tools::words;

/// The most fields that are named, since each line may have new ones.
const NAMED_MAX: usize = 20;
/// The most characters of a field's name that are shown.
const NAME_LENGTH_MAX: usize = 64;

/// Names each field once.
#[derive(Default)]
pub(super) struct IgnoredFields {
    named: BTreeSet<String>,
}

impl IgnoredFields {
    pub(super) fn warn(&mut self, fields: &[String], line: u64) {
        let mut new = Vec::new();
        for field in fields {
            let name = String::from_iter(field.chars().take(NAME_LENGTH_MAX));
            if self.named.len() < NAMED_MAX && self.named.insert(name.clone()) {
                new.push(name);
            }
        }
        if new.is_empty() {
            return;
        }
        let advice = if new.iter().any(|name| name == "key") {
            ". Messages store no key; `partition` chooses the partition"
        } else {
            ""
        };
        let names = Vec::from_iter(new.iter().map(|name| format!("{name:?}")));
        words::complain(format_args!(
            "ignoring the {} {}, first seen in line {line}{advice}",
            if new.len() == 1 { "field" } else { "fields" },
            names.join(", ")
        ));
    }
}
