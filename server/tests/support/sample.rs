//! Loops that are too long for the gate. It runs a seeded sample of their cases, and
//! `scripts/test-long exhaustive` runs all cases of each test whose attribute says `sampled`.

use std::env;

/// `BIPLANE_TEST_SEED`, or 1.
pub(crate) fn test_seed() -> u64 {
    let parse = |text: String| text.parse().expect("BIPLANE_TEST_SEED is a number");
    env::var("BIPLANE_TEST_SEED").map_or(1, parse)
}

/// Returns `short` in the gate, and `whole` in an exhaustive run.
pub(crate) fn extent<T>(short: T, whole: T) -> T {
    match env::var_os("BIPLANE_TEST_EXHAUSTIVE") {
        Some(_) => whole,
        None => short,
    }
}

/// Returns every `step`th case from a start that the seed chooses, or all in an exhaustive run.
/// The step of a product should share no factor with its inner loops, or it would skip their cases.
pub(crate) fn sample<C: IntoIterator>(step: usize, cases: C) -> impl Iterator<Item = C::Item> {
    let step = extent(step, 1);
    let start = test_seed() % step as u64;
    cases.into_iter().skip(start as usize).step_by(step)
}
