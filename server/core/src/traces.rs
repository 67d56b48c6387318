//! The spans that OpenTelemetry exports as traces, so that an operator sees how long a boot, an
//! election, a repair or a metadata operation takes. Each lasts until it is dropped, and the
//! `tracing` subscriber reads the clock, so the core needs no clock. The spans are never entered,
//! so log lines do not show them. A send or a poll of the binary client protocol has no span.

use std::collections::BTreeMap;
use std::fmt::Display;

use biplane_metadata_plane::io::Outcome;
use biplane_vsr::Status;
use biplane_wire::{ErrorCode, GroupId, Operation};
use tracing::field::Empty;
use tracing::{Span, info_span};

/// The target of exported spans. It is disabled unless traces are exported.
pub const TARGET: &str = "otlp_traces";

macro_rules! exported {
    ($($span:tt)*) => {
        info_span!(target: TARGET, parent: None, $($span)*)
    };
}

/// Marks a span as failed.
fn fail(span: &Span, reason: impl Display) {
    if !span.is_disabled() {
        span.record("otel.status_description", reason.to_string());
    }
}

/// Traces `boot`: opening the data folder and the listeners.
pub fn boot<T, E: Display>(boot: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
    let span = exported!("boot", otel.status_description = Empty);
    boot().inspect_err(|error| fail(&span, error))
}

/// Returns the span for reading the folders of several partitions from the disk.
pub fn partition_recovery() -> Span {
    exported!("partition recovery")
}

/// Returns the span of a metadata operation on the primary, from its submission to its reply.
pub(super) fn metadata_operation(operation: Operation, user_id: u32) -> Span {
    exported!(
        "metadata operation",
        otel.name = format!("metadata {operation:?}"),
        otel.status_description = Empty,
        user.id = user_id,
        op = Empty,
    )
}

/// Records the op of a metadata operation in its span, and the error if it was refused or failed.
pub(super) fn record_outcome(span: &Span, outcome: &Outcome) {
    let Outcome::Committed { op, code, .. } = *outcome else {
        return fail(span, format_args!("{outcome:?}"));
    };
    span.record("op", op.0);
    if code != 0 {
        fail(
            span,
            ErrorCode::from_u32(code).map_or("error", ErrorCode::name),
        );
    }
}

/// The spans of the periods in which the metadata group is not in status Normal, or the node is not
/// ready to serve clients.
#[derive(Debug, Default)]
pub(super) struct Phases {
    status: Option<(Status, Span)>,
    unready: Option<Span>,
}

impl Phases {
    pub(super) fn update(&mut self, status: Status, view: u32, is_ready: bool) {
        if let Some((_, span)) = self.status.take_if(|(known, _)| *known != status) {
            span.record("view", view);
        }
        self.status.get_or_insert_with(|| {
            let span = match status {
                Status::Normal => Span::none(),
                Status::ViewChange => exported!("metadata view change", view = Empty),
                Status::Recovering => exported!("metadata recovery", view = Empty),
            };
            (status, span)
        });
        if is_ready {
            self.unready = None
        } else {
            _ = self.unready.get_or_insert_with(|| exported!("not ready"))
        }
    }
}

/// The spans of the repairs and state transfers that ran when the node's health was last checked.
#[derive(Debug, Default)]
pub(super) struct Transfers(BTreeMap<(GroupId, &'static str, u8), Span>);

impl Transfers {
    /// Starts and ends spans to match `running`, which lists the group, the kind of work, and the
    /// replica that serves it.
    pub(super) fn update(
        &mut self,
        running: impl Iterator<Item = (GroupId, &'static str, u8)>,
        name: impl Fn(GroupId) -> String,
    ) {
        let mut known = std::mem::take(&mut self.0);
        for key @ (group, kind, peer) in running {
            let start = || exported!("catch-up", otel.name = kind, group = name(group), peer);
            self.0.insert(key, known.remove(&key).unwrap_or_else(start));
        }
    }
}
