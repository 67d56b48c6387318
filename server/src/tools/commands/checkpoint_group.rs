//! The names of the consumer groups in which `topic copy` stores its progress.

/// Whether `name` is `copy-` and 16 hexadecimal digits in lower case.
pub(super) fn is_checkpoint_group(name: &str) -> bool {
    let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    name.strip_prefix("copy-")
        .is_some_and(|hash| hash.len() == 16 && hash.bytes().all(is_digit))
}
