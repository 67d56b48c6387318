//! Reads the dumps of `tests/golden`, for the unit tests too.

/// Bytes of a dump in which `[00×n]` stands for n zero bytes.
pub(crate) fn golden(dump: &str) -> Vec<u8> {
    let bytes = |word: &str| match word.strip_prefix("[00×") {
        Some(run) => vec![0; run.trim_end_matches(']').parse().expect("a number")],
        None => hex::decode(word).expect("hex"),
    };
    dump.split_whitespace().flat_map(bytes).collect()
}
