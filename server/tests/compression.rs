//! Real nodes that compress their segments, as operators and clients see them.

mod background;
mod btrfs;
mod damage;
mod scene;
mod setting;
