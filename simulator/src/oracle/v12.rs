//! What protocol 0.12 promises beyond 0.11 (chapter 12 section 18).

pub(crate) mod reads;
pub(crate) mod sessions;
pub(crate) mod writes;

/// As a client sees it (chapter 12 section 11).
fn incarnation(revision: u64, purges: u64) -> u64 {
    revision + (purges << 40)
}
