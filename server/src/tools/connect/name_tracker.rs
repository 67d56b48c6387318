//! Keeps a session attached to its topic when the topic or its stream is renamed. After a deletion,
//! the session moves to a new topic with the last known name, never to one that reuses the id.

use biplane_wire::Identifier;
use serde_json::Value;

use super::{Cluster, Outcome, segment};
use crate::tools::words;

/// Tracks the name of one stream or topic.
#[derive(Default)]
pub(super) struct NameTracker {
    /// Its id and its `created_at`, if the user may see them.
    seen: Option<(Value, Value)>,
}

impl NameTracker {
    pub(super) fn created_at(&self) -> Option<u64> {
        self.seen.as_ref()?.1.as_u64()
    }

    /// Sets `identifier` to the object's current name in the list at `parent`, and returns the
    /// object's path.
    pub(super) fn follow(
        &mut self,
        cluster: &Cluster,
        parent: &str,
        identifier: &mut Identifier<'_>,
    ) -> Outcome<String> {
        let mut record = None;
        if let Some((id, created_at)) = &self.seen {
            record = read(cluster, &format!("{parent}/{id}"))?
                .filter(|found| found["created_at"] == *created_at);
        }
        let (path, name) = match *identifier {
            Identifier::Numeric(id) => (format!("{parent}/{id}"), None),
            Identifier::Named(name) => (
                format!("{parent}/{}", segment(name.as_str())),
                Some(name.as_str()),
            ),
        };
        if record.is_none() {
            // HTTP takes a name of digits for an id.
            record =
                read(cluster, &path)?.filter(|found| name.is_none_or(|name| found["name"] == name));
        }
        let Some(record) = record else {
            return Ok(path);
        };
        self.seen = Some((record["id"].clone(), record["created_at"].clone()));
        if let Some(present) = record["name"]
            .as_str()
            .filter(|present| name != Some(present))
        {
            if let Some(name) = name {
                words::complain(format_args!("{name:?} is now called {present:?}"));
            }
            // Requests borrow their names, so the new name is leaked: at most 255 bytes for each
            // rename.
            *identifier = Identifier::named(present.to_owned().leak()).unwrap_or(*identifier);
        }
        Ok(format!("{parent}/{}", record["id"]))
    }
}

/// `None` for what is missing, or hidden from this user.
fn read(cluster: &Cluster, path: &str) -> Outcome<Option<Value>> {
    match cluster.read(path) {
        Err(error) if error.has_status(403) || error.has_status(404) => Ok(None),
        record => record.map(Some),
    }
}
