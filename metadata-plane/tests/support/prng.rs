//! Seeded choices for tests.

/// The generator.
pub struct Prng(biplane_vsr::Prng);

impl Prng {
    /// From a seed.
    pub fn new(seed: u64) -> Self {
        Self(biplane_vsr::Prng::new(seed))
    }

    /// A number below `bound`.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0.up_to(bound - 1)
    }

    /// A small number as u32.
    pub fn small(&mut self, bound: u32) -> u32 {
        self.below(bound.into()) as u32
    }
}

/// The seed of a random test: from `BIPLANE_TEST_SEED`, else `fallback`; printed either way.
pub fn seed(fallback: u64) -> u64 {
    let seed = std::env::var("BIPLANE_TEST_SEED")
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(fallback);
    println!("seed {seed}; rerun with BIPLANE_TEST_SEED={seed}");
    seed
}
