//! What a node takes in one step, or keeps in its inbox until it can.

use crate::machine::Cause;
use crate::sdks::Segment;
use crate::v12::{Link, Order};

pub(crate) enum Arrival {
    Cause(Cause),
    /// From a client of protocol 0.12.
    Link(Box<Order>),
    /// From the model of a 0.11 SDK.
    Sdk(Link, Box<Segment>),
}

impl From<Cause> for Arrival {
    fn from(cause: Cause) -> Self {
        Self::Cause(cause)
    }
}
