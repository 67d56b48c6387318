//! The name of the consumer group in which `biplane topic copy` keeps its checkpoints, and the
//! deletion of the [records](copy_records) that belong to it.

use serde_json::Value;

use super::{copied, values};
use crate::core::copy_records;
use crate::tools::connect::{Cluster, Outcome};
use crate::tools::status::table::items;

const PREFIX: &str = "copy-";
const DIGITS: usize = 16;

/// Returns the group's name for the source with this hash.
pub(super) fn name(source_hash: u64) -> String {
    format!("{PREFIX}{source_hash:0DIGITS$x}")
}

pub(super) fn is_checkpoint_group(name: &str) -> bool {
    let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    name.strip_prefix(PREFIX)
        .is_some_and(|hash| hash.len() == DIGITS && hash.bytes().all(is_digit))
}

/// Whether the group holds the checkpoints or a record of a copy. Neither has a meaning in another
/// topic.
pub(super) fn belongs_to_copy(name: &str) -> bool {
    name == copied::GROUP || is_checkpoint_group(name) || copy_records::subject(name).is_some()
}

/// Parses the name of a group that a user creates.
pub(super) fn new_group_name(name: &str) -> Result<String, String> {
    if belongs_to_copy(name) {
        return Err("such names are for the groups of `topic copy`".to_owned());
    }
    values::new_name(name)
}

/// Deletes the records of the group that was at `path`, if it was a checkpoint group.
pub(super) fn delete_records(
    cluster: &Cluster,
    topic: &Value,
    path: &str,
    name: &str,
) -> Outcome<()> {
    let Some((groups, _)) = path.rsplit_once('/').filter(|_| is_checkpoint_group(name)) else {
        return Ok(());
    };
    let prefix = copy_records::prefix(name);
    let is_record = |it: &&Value| {
        it["name"]
            .as_str()
            .is_some_and(|it| it.starts_with(&prefix))
    };
    let listed = cluster.read(groups)?;
    for record in items(&listed).filter(is_record) {
        cluster.delete(topic, &format!("{groups}/{}", record["id"]))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_names_of_copies_are_recognised() {
        assert!(
            [0, 0xabc, u64::MAX]
                .iter()
                .all(|hash| is_checkpoint_group(&name(*hash)))
        );
        for other in [
            "copy-",
            "copy-editors",
            "copy-00000000000000AB",
            "0000000000000abc",
        ] {
            assert!(!is_checkpoint_group(other), "{other}");
        }
    }
}
