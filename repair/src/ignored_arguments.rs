//! Two arguments of [`Requester`](crate::Requester) that carry no information. They exist because
//! hosts that follow the example `fill_gap` pass them.

/// An argument of [`Requester::on_done`](crate::Requester::on_done), which ignores it.
#[derive(Clone, Copy, Debug)]
pub struct NoHistory;

/// An argument of [`Requester::on_ingested`](crate::Requester::on_ingested), which ignores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeldOp {
    /// Any op.
    Other,
}
