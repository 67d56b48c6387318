//! `biplane backup`, `restore` and `verify` with real processes, as docs/backup.md describes them.

mod bucket;
mod bucket_faults;
mod commands;
mod copies;
mod costs;
mod encryption;
mod feeds;
mod finals;
mod generations;
mod histories;
mod later_runs;
mod losses;
mod mock_s3;
mod new_beginnings;
mod offsets;
mod owners;
mod refusals;
mod restores;
mod retention;
pub(crate) mod site;
mod standby;
mod standby_alone;
mod standby_care;
mod standby_starts;
mod uploads;
