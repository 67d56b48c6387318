//! Nodes that lost their data and come back, as real processes: what they fetch, while what goes
//! on around them, and that they are worth a survivor afterwards.
//!
//! `BIPLANE_CATCH_UP_MB` makes the figures of `catch_up_figures` larger.

mod absent;
mod figures;
mod interrupted;
mod scene;
mod wiped;
