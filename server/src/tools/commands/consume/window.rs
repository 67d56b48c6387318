//! Which messages `--from` and `--until` select by their times, among the offsets that are read.

use super::ConsumeArgs;
use super::output::Delivery;
use crate::tools::commands::values::{Position, Timestamps};

pub(super) struct Window {
    is_by_origin: bool,
    from: u64,
    until: Option<u64>,
    /// The position at which the reading ends.
    pub(super) end: Option<Position>,
}

impl Window {
    pub(super) fn of(args: &ConsumeArgs) -> Self {
        let time = |position| match position {
            Position::Time(micros) => Some(micros),
            _ => None,
        };
        let is_by_origin = args.timestamps == Some(Timestamps::Origin);
        // Origin timestamps are in no order, so any later message can be in the window. But a group
        // must not pass a message that it has not printed, and `--last` counts back from an offset.
        let reads_on = is_by_origin && args.group.is_none() && args.last.is_none();
        let until = args.until.and_then(time).filter(|_| reads_on);
        Self {
            is_by_origin,
            from: time(args.from).unwrap_or(0),
            until,
            end: args.until.filter(|_| until.is_none()),
        }
    }

    pub(super) fn contains(&self, message: &Delivery<'_>) -> bool {
        let time = if self.is_by_origin {
            message.origin_timestamp
        } else {
            message.timestamp
        };
        time >= self.from && self.until.is_none_or(|until| time < until)
    }
}
