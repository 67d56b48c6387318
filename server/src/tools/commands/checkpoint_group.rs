//! The name of the consumer group in which `biplane topic copy` keeps its checkpoints.

use super::copied;

const PREFIX: &str = "copy-";
const DIGITS: usize = 16;

/// Returns the group's name for the source with this hash.
pub(super) fn name(source_hash: u64) -> String {
    format!("{PREFIX}{source_hash:0DIGITS$x}")
}

/// Whether the group has checkpoints or the record of copied messages. Neither has a meaning in
/// another topic.
pub(super) fn belongs_to_copy(name: &str) -> bool {
    name == copied::GROUP || is_checkpoint_group(name)
}

pub(super) fn is_checkpoint_group(name: &str) -> bool {
    let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    name.strip_prefix(PREFIX)
        .is_some_and(|hash| hash.len() == DIGITS && hash.bytes().all(is_digit))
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
