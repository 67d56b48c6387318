//! All that the server asks of Linux alone, and what other Unix systems do in its place.
//!
//! No other source file tells systems apart. `linux` says what each item promises, and `portable`
//! says how it falls short. With `--cfg biplane_portable`, Linux uses the fallback too, so that it
//! can be run there.

#[cfg(all(target_os = "linux", not(biplane_portable)))]
mod linux;
// Its tests run on Linux as well.
#[cfg(any(test, not(target_os = "linux"), biplane_portable))]
#[cfg_attr(test, allow(dead_code))]
mod portable;

#[cfg(all(target_os = "linux", not(biplane_portable)))]
pub(crate) use linux::*;
#[cfg(any(not(target_os = "linux"), biplane_portable))]
pub(crate) use portable::*;
