//! The calls and paths of Linux.

mod cache_id;
mod file_system;
mod pages;
mod process;
mod sockets;

pub(crate) use cache_id::cache_id;
pub(crate) use file_system::{
    FileSystem, OwnCompression, copies_on_write, descriptor_path, hides_unsynced, is_in_memory,
    occupy, preallocate, sync_tree,
};
pub(crate) use pages::{
    bypass_cache, cached_pages, dirty_bytes, forget_pages, set_read_ahead, write_out,
};
pub(crate) use process::{
    CPU_TOPOLOGY, DESCRIPTORS_MAX, PIPE_BYTES, allowed_cpus, bind_thread, ignores_signal,
    is_host_root, lower_thread_priority, memory_limit, open_descriptors, resident_memory,
    runnable_threads, unread_in_pipe,
};
pub(crate) use sockets::{
    HUNG_UP, abstract_address, give_up_after, limit_unsent, unanswered_sockets, unread_in_socket,
};

/// A clock that cannot be set, and that runs on while the machine is suspended.
pub(crate) const BOOT_CLOCK: rustix::time::ClockId = rustix::time::ClockId::Boottime;
