//! The *records* of a copy: groups at the target that tell a later run which positions and limits
//! the copy has set itself. A group's name says what it records, which is its *subject*.

use std::collections::BTreeSet;

use super::failure::Result;
use super::target::Target;
use crate::core::copy_records;
use crate::tools::commands::copied;

/// The subject of the record which says that the others are complete. Release 0.7.0 kept none.
const COMPLETE: &str = "complete";
/// Begins the subject that has the source's number of partitions when the copy began.
const PARTITIONS: &str = "partitions-";

pub(super) struct Records {
    checkpoint_group: String,
    /// The names of all groups of the target.
    groups: BTreeSet<String>,
}

impl Records {
    pub(super) fn new(checkpoint_group: &str) -> Self {
        Self {
            checkpoint_group: checkpoint_group.to_owned(),
            groups: BTreeSet::new(),
        }
    }

    pub(super) fn refresh(&mut self, target: &Target<'_>) -> Result<()> {
        self.groups = target.group_names()?;
        Ok(())
    }

    pub(super) fn groups(&self) -> &BTreeSet<String> {
        &self.groups
    }

    pub(super) fn name(&self, subject: &str) -> String {
        copy_records::prefix(&self.checkpoint_group) + subject
    }

    pub(super) fn has(&self, subject: &str) -> bool {
        self.groups.contains(&self.name(subject))
    }

    /// The names and subjects of the records of all copies into the target.
    pub(super) fn of_all_copies(&self) -> impl Iterator<Item = (&str, &str)> {
        let names = self.groups.iter().map(String::as_str);
        names.filter_map(|name| Some((name, copy_records::subject(name)?)))
    }

    pub(super) fn add(&mut self, target: &Target<'_>, subject: &str) -> Result<()> {
        self.add_group(target, self.name(subject))
    }

    /// Looks first, because a refused creation would be a warning in the audit log at every run.
    fn add_group(&mut self, target: &Target<'_>, name: String) -> Result<()> {
        if !self.groups.contains(&name) {
            target.ensure_group(&name)?;
            self.groups.insert(name);
        }
        Ok(())
    }

    /// Creates the groups that every copy needs. The records come first, so that only release 0.7.0
    /// leaves a checkpoint group without them.
    pub(super) fn begin(&mut self, target: &Target<'_>, partitions: usize) -> Result<()> {
        if !self.has_begun() {
            self.add(target, &format!("{PARTITIONS}{partitions}"))?;
            self.mark_complete(target)?;
        }
        self.add_group(target, copied::GROUP.to_owned())?;
        self.add_group(target, self.checkpoint_group.clone())
    }

    pub(super) fn has_begun(&self) -> bool {
        self.groups.contains(&self.checkpoint_group)
    }

    /// The id of the first partition that the source has gained since the copy began.
    pub(super) fn first_added_partition(&self) -> Option<u32> {
        let prefix = self.name(PARTITIONS);
        let count = |name: &String| name.strip_prefix(&prefix)?.parse().ok();
        self.groups.iter().filter_map(count).max()
    }

    /// Whether each position and limit that the copy has set has a record.
    pub(super) fn are_complete(&self) -> bool {
        self.has(COMPLETE)
    }

    pub(super) fn mark_complete(&mut self, target: &Target<'_>) -> Result<()> {
        self.add(target, COMPLETE)
    }
}
