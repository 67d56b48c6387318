//! Header fields as text.

use std::fmt;

use crate::ids::{Checksum, ClientId, ClusterId, GroupId, Op, ReplicaId, RequestNumber, View};

/// Takes the name of a field and its value as text.
pub type FieldVisitor<'v> = dyn FnMut(&'static str, &dyn fmt::Display) + 'v;

/// A field value as text.
pub(crate) struct Shown<T>(pub(crate) T);

macro_rules! shown_as_displayed {
    ($($ty:ty),*) => {$(
        impl fmt::Display for Shown<$ty> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    )*};
}

shown_as_displayed!(
    u8,
    u32,
    u64,
    bool,
    Op,
    View,
    ReplicaId,
    RequestNumber,
    GroupId
);

impl fmt::Display for Shown<u128> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            0 => f.write_str("0"),
            value => write!(f, "{value:#x}"),
        }
    }
}

macro_rules! shown_as_hex {
    ($($ty:ty),*) => {$(
        impl fmt::Display for Shown<$ty> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                Shown(self.0.0).fmt(f)
            }
        }
    )*};
}

shown_as_hex!(Checksum, ClientId, ClusterId);

impl<const N: usize> fmt::Display for Shown<[u8; N]> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.iter().all(|byte| *byte == 0) {
            return f.write_str("0");
        }
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// An enumeration as its word; a byte outside the set has none.
impl<T: fmt::Debug> fmt::Debug for Shown<Option<T>> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Some(value) => value.fmt(f),
            None => f.write_str("undefined"),
        }
    }
}
