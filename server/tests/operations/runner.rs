//! Chooses the variations of a case, and runs them in turn.

use std::panic::catch_unwind;

use super::variation::{Variation, Varies};
use crate::support::{self, Random};

/// Variations of each case: `BIPLANE_VARIATIONS`, which is a number or `all`, else one.
fn sample_size() -> usize {
    match std::env::var("BIPLANE_VARIATIONS").as_deref() {
        Ok("all") => usize::MAX,
        Ok(text) => text.parse().expect("BIPLANE_VARIATIONS: a number or all"),
        Err(_) => 1,
    }
}

/// A sample of the variations whose name contains `BIPLANE_VARIATION`.
fn choose(name: &str, varies: Varies) -> Vec<Variation> {
    let seed = support::seed(name);
    let mut random = Random::new(seed ^ biplane_wire::xxh3(name.as_bytes()));
    let filter = std::env::var("BIPLANE_VARIATION").unwrap_or_default();
    let mut left = varies.all(seed);
    left.retain(|variation| variation.to_string().contains(&filter));
    let mut chosen = Vec::new();
    while chosen.len() < sample_size() && !left.is_empty() {
        let at = random.between(0, left.len() as u64 - 1) as usize;
        // Five nodes have more variations than three, and cost more: draw them less often.
        if left[at].nodes == 3 || random.one_in(3) {
            chosen.push(left.swap_remove(at));
        }
    }
    assert!(!chosen.is_empty(), "no variation of {name} is selected");
    chosen
}

pub(crate) fn run(name: &str, varies: Varies, case: fn(Variation)) {
    let mut failed = Vec::new();
    for variation in choose(name, varies) {
        println!("BIPLANE_VARIATION={variation}");
        if catch_unwind(|| case(variation)).is_err() {
            failed.push(variation.to_string());
        }
    }
    assert!(failed.is_empty(), "failed variations: {failed:?}");
}
