//! The layer's general checks: any ops give the same results with the layer as without it.

mod crashes;
mod damage;
mod model;
pub(crate) mod script;
