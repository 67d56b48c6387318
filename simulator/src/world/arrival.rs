//! What a node takes in one step, or keeps in its inbox until it can.

use crate::machine::Cause;
use crate::v12::Order;

pub(crate) enum Arrival {
    Cause(Cause),
    /// From a client of protocol 0.12.
    Link(Box<Order>),
}

impl From<Cause> for Arrival {
    fn from(cause: Cause) -> Self {
        Self::Cause(cause)
    }
}
