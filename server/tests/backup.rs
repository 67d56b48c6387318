//! `biplane backup`, `restore` and `verify` with real processes, as docs/backup.md describes them.

#[path = "backup/commands.rs"]
mod commands;
#[path = "backup/copies.rs"]
mod copies;
#[allow(
    dead_code,
    unused_imports,
    reason = "shared with the tests of operations"
)]
#[path = "operations/deployment.rs"]
mod deployment;
#[path = "backup/encryption.rs"]
mod encryption;
#[path = "backup/histories.rs"]
mod histories;
#[path = "backup/later_runs.rs"]
mod later_runs;
#[path = "backup/refusals.rs"]
mod refusals;
#[path = "backup/restores.rs"]
mod restores;
#[path = "backup/site.rs"]
mod site;
#[allow(dead_code, reason = "shared with the tests of the official client")]
mod support;
