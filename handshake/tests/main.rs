//! The integration tests of this crate, in one binary.

mod decisions;
mod exchange;
mod hostile;
mod matrix;
mod refusal_table;
mod support;
mod vectors;
