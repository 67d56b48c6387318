//! The integration tests of this crate, in one binary.

mod allocations;
mod chaos;
mod early;
mod epochs;
mod golden;
mod hazards;
mod hostile;
mod idle_heartbeats;
mod lagging;
mod merge_any;
mod merge_exhaustive;
mod merge_table;
mod normal_case;
mod positions;
mod restarts;
mod scenarios;
mod soup;
mod support;
mod transcripts;
mod view_change_rules;
