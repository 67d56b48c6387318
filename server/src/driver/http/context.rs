//! The JSON of a partition's context in protocol 0.12.

use biplane_wire::v12::Context;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct ContextJson {
    incarnation: u64,
    owner_generation: u64,
    metadata_op: u64,
}

impl From<Context> for ContextJson {
    fn from(it: Context) -> Self {
        Self {
            incarnation: it.incarnation,
            owner_generation: it.owner_generation,
            metadata_op: it.metadata_op,
        }
    }
}

impl From<ContextJson> for Context {
    fn from(it: ContextJson) -> Self {
        Self::new(it.incarnation, it.owner_generation, it.metadata_op)
    }
}
