//! The names of the consumer groups in which `biplane topic copy` records the positions and limits
//! that it has set (docs/protocol/copy.md). Nobody reads with them, so they have no lag.

/// Returns the start of the name of each record that belongs to this checkpoint group.
pub fn prefix(checkpoint_group: &str) -> String {
    format!("record-of-{checkpoint_group}-")
}

/// Returns what a group records, or `None` if it is no record of a copy.
pub fn subject(group: &str) -> Option<&str> {
    let (hash, subject) = group.strip_prefix("record-of-copy-")?.split_once('-')?;
    (hash.len() == 16 && hash.bytes().all(|it| it.is_ascii_hexdigit())).then_some(subject)
}
