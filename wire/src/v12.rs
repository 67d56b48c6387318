//! What client protocol 0.12.2 adds to 0.11.0 (chapter 11). Framing and all else are shared.
//!
//! Its commands, operations and statuses are numbers here, because the enumerations of this crate
//! are the closed sets of 0.11.0, which replicas still speak.

/// A [`body!`](crate::codec::body) that may grow, with a constructor.
macro_rules! record {
    (
        $(#[$meta:meta])*
        pub struct $name:ident $(<$lt:lifetime>)? {
            $($(#[$field_meta:meta])* $field:ident : $ty:ty,)*
        }
    ) => {
        $crate::codec::body! {
            $(#[$meta])*
            #[derive(Eq)]
            #[non_exhaustive]
            pub struct $name $(<$lt>)? { $($(#[$field_meta])* $field: $ty,)* }
        }

        impl $(<$lt>)? $name $(<$lt>)? {
            /// From its fields, in order.
            #[must_use]
            pub const fn new($($field: $ty),*) -> Self {
                Self { $($field),* }
            }
        }
    };
}

mod header;
mod producer;
mod reads;
mod session;
mod update;

pub use self::header::{Context, decode_request, is_committed, mark_reply, set_operation};
pub use self::producer::Producer;
pub use self::reads::{
    DeferredPoll, Fetch, FetchEntry, FetchTarget, Fetched, GetRoute, PollHead, ReadLimits, Route,
};
pub use self::session::{BindSession, KEYS, Secret, is_key, split_login};
pub use self::update::{Resource, UpdateResource};
use crate::ProtocolVersion;

/// 0.12.2. Another patch number is another protocol.
pub const VERSION: ProtocolVersion = ProtocolVersion(12 << 10 | 2);
/// The operation byte of [`UpdateResource`].
pub const UPDATE_RESOURCE: u8 = 150;
/// The consumer kind of a group that is managed elsewhere.
pub const EXTERNAL_GROUP: u8 = 3;

macro_rules! numbers {
    ($($(#[$meta:meta])* $constant:ident = $number:literal $name:literal,)*) => {
        $($(#[$meta])* pub const $constant: u32 = $number;)*

        /// The name of one of these numbers.
        #[must_use]
        pub const fn name(number: u32) -> Option<&'static str> {
            match number {
                $($number => Some($name),)*
                _ => None,
            }
        }
    };
}

/// The new command codes of operation 2 (chapter 11 section 5).
pub mod code {
    numbers! {
        /// [`BindSession`](super::BindSession).
        BIND_SESSION = 15 "BindSession",
        /// The log of metadata changes.
        GET_METADATA_CHANGES = 17 "GetMetadataChanges",
        /// [`GetRoute`](super::GetRoute).
        GET_PARTITION_ROUTE = 105 "GetPartitionRoute",
        /// [`DeferredPoll`](super::DeferredPoll).
        POLL_DEFERRED = 106 "PollMessagesDeferred",
        /// Ends the waiting read whose number it carries. It has no body and no reply.
        CANCEL = 108 "CancelDeferredRequest",
        /// [`Fetch`](super::Fetch).
        FETCH = 109 "FetchMessages",
    }
}

/// The new error codes that a Biplane node answers (chapter 11 section 10).
pub mod status {
    numbers! {
        /// The request's number is too low to tell its outcome.
        REQUEST_TOO_OLD = 85 "request_too_old",
        /// The partition has another incarnation.
        HISTORY_UNAVAILABLE = 87 "history_unavailable",
        /// The request may come again under a new number.
        LIFECYCLE_BUSY = 88 "lifecycle_busy",
        /// This node is not the partition's primary.
        NOT_PRIMARY = 89 "not_primary",
        /// Too many reads wait.
        TOO_MANY_WAITING = 90 "deferred_poll_capacity_exceeded",
        /// The batch does not follow its producer's last.
        PRODUCER_OUT_OF_ORDER = 92 "producer_sequence_out_of_order",
        /// The producer has written with a higher epoch.
        PRODUCER_FENCED = 93 "producer_epoch_fenced",
        /// The partition knows no batch of this producer.
        PRODUCER_UNKNOWN = 94 "producer_unknown",
        /// A producer's batch must name its partition.
        PRODUCER_PARTITION_REQUIRED = 95 "producer_partition_required",
        /// The topic's number of partitions is fixed.
        PARTITION_RESIZE_DISABLED = 2023 "partition_resize_disabled",
        /// The option can be set only at creation.
        OPTION_NOT_UPDATABLE = 4103 "option_not_updatable",
        /// The option has no default to return to.
        OPTION_NOT_RESETTABLE = 4104 "option_not_resettable",
        /// Only the server sets this option.
        READ_ONLY_OPTION = 4105 "read_only_option",
        /// The partition does not end where a [conditional write](super::Context::expecting_end)
        /// expects. Only Biplane has this code.
        END_MISMATCH = 60000 "end_mismatch",
    }
}
