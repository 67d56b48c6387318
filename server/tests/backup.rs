//! `biplane backup`, `restore` and `verify` with real processes, as docs/backup.md describes them.

mod commands;
mod copies;
mod encryption;
mod histories;
mod later_runs;
mod refusals;
mod restores;
pub(crate) mod site;
