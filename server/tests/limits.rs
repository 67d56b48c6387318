//! What clients cannot take from a node: descriptors, memory, disk, and its log (docs/limits.md).

#[path = "limits/descriptors.rs"]
mod descriptors;
#[path = "limits/http.rs"]
mod http;
#[path = "limits/link.rs"]
mod link;
#[path = "limits/load.rs"]
mod load;
#[path = "limits/login.rs"]
mod login;
#[path = "limits/memory.rs"]
mod memory;
#[path = "limits/nodes.rs"]
mod nodes;
#[path = "limits/output.rs"]
mod output;
#[path = "limits/segments.rs"]
mod segments;
#[allow(dead_code, reason = "shared with the tests of the official client")]
mod support;
