//! What the test, which the examples of both planes share, needs to know of this one.

use std::path::Path;

use crate::links::Fallible;

pub(crate) const WRITE: &str = "create";
pub(crate) const READ: &str = "list";
/// Whether a backup may answer a read without the last writes.
pub(crate) const MAY_LAG: bool = false;

pub(crate) fn run(folder: &Path, id: u8, secret: &str, _is_new: bool) -> Fallible {
    crate::run(folder, id, secret)
}
