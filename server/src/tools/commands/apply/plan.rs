//! Compares a declaration with the cluster. The result is the same for a dry and a real run.

mod topics;
mod users;

use biplane_metadata_plane::state::permissions::Action;

use super::change::{Change, Subject};
use super::file::Declaration;
use super::inventory::Inventory;
use super::source::Problem;
use crate::tools::connect::{Cluster, Outcome};

#[derive(Default)]
pub(super) struct Plan {
    /// In the order in which they are made.
    pub(super) changes: Vec<Change>,
    /// What the cluster has and the file does not list. It stays, and is no difference.
    pub(super) unlisted: Vec<Subject>,
    pub(super) refusals: Vec<Problem>,
    /// The changes that the caller may not make.
    pub(super) missing_rights: Vec<Problem>,
    pub(super) warnings: Vec<String>,
}

impl Plan {
    pub(super) fn make(cluster: &Cluster, declaration: &Declaration) -> Outcome<Self> {
        let inventory = Inventory::read(cluster)?;
        let mut plan = Self::default();
        topics::plan(&mut plan, cluster, &inventory, declaration)?;
        users::plan(&mut plan, cluster, &inventory, declaration)?;
        Ok(plan)
    }

    pub(super) fn has_same_changes(&self, other: &Self) -> bool {
        let mut pairs = self.changes.iter().zip(&other.changes);
        self.changes.len() == other.changes.len() && pairs.all(|(own, other)| own.is_same(other))
    }

    fn refuse(&mut self, line: usize, cause: String) {
        self.refusals.push(Problem { line, cause });
    }

    /// Refuses to create `subject` if `check` rejects its name.
    fn check_new_name(
        &mut self,
        line: usize,
        subject: &Subject,
        check: fn(&str) -> Result<String, String>,
    ) {
        if let Err(why) = check(subject.name()) {
            self.refuse(line, format!("cannot create {subject}: {why}"));
        }
    }

    /// Adds a change for which the caller must be allowed `action`.
    fn add(&mut self, inventory: &Inventory, action: Action, line: usize, change: Change) {
        if !inventory.allows(action) {
            let cause = format!("this user has no right to {change}");
            self.missing_rights.push(Problem { line, cause });
        }
        self.changes.push(change);
    }
}
