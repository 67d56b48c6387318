//! Real nodes that compress their segments, as operators and clients see them.

mod scene;
mod setting;
