//! The `biplane` binary: it chooses the allocator, and the library does the rest.

use std::process::ExitCode;

/// The C library's allocator keeps what a burst of load has freed; the node tells this one to
/// return it.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const _: () = assert!(
    !biplane_vsr::mutation::COMPILED_IN || cfg!(debug_assertions),
    "deliberate bugs must not be compiled into a release binary"
);

fn main() -> ExitCode {
    biplane_server::main()
}
