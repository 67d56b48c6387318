//! The operator commands that `biplane recover force-lead` and `biplane recover accept-damage`
//! leave in the folder of a stopped node, for its next start. They let a group continue although
//! acknowledged data may be lost, which only an operator may decide. A command is a text file with
//! one line per group, or the line `all`. "Order", as in the type `Order` and the `.order` files,
//! is a synonym for such a command.

use std::collections::BTreeSet;
use std::io;

use biplane_partition_plane::GroupSelection;
use biplane_wire::GroupId;

use super::folder::{self, FileError, Folder};
use crate::monitor::group_number;

const ALL: &str = "all";

/// The kind of an operator command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OrderKind {
    /// The node becomes the primary of groups that cannot elect one.
    ForceLead,
    /// The node gives up damaged messages that no peer has.
    AcceptDamage,
}

impl OrderKind {
    pub(crate) const ALL: [Self; 2] = [Self::ForceLead, Self::AcceptDamage];

    /// Returns the subcommand of `biplane recover`.
    pub(super) fn command(self) -> &'static str {
        self.file().trim_end_matches(".order")
    }

    /// Returns the name of the command's file in the data folder.
    pub fn file(self) -> &'static str {
        match self {
            Self::ForceLead => "force-lead.order",
            Self::AcceptDamage => "accept-damage.order",
        }
    }
}

/// An operator command, as the set of groups that it applies to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Order {
    /// The command applies to every group.
    pub all: bool,
    /// The groups that it names, which may include the metadata group.
    groups: BTreeSet<GroupId>,
}

impl Order {
    /// Adds `groups`, or all groups if the slice is empty, to the command stored in `folder`.
    /// Returns the resulting command.
    ///
    /// # Errors
    /// The file cannot be read or written, or has a line that names no group.
    pub fn give(
        folder: &mut dyn Folder,
        kind: OrderKind,
        groups: &[GroupId],
    ) -> Result<Self, FileError> {
        let mut command = Self::read(folder, kind)?;
        command.all |= groups.is_empty();
        command.groups.extend(groups);
        folder::write(folder, kind.file(), &command.text())?;
        Ok(command)
    }

    /// Reads the stored command, which is empty if there is no file.
    pub(super) fn read(folder: &dyn Folder, kind: OrderKind) -> Result<Self, FileError> {
        let text = folder::read(folder, kind.file())?.unwrap_or_default();
        Self::parse(&text).ok_or_else(|| FileError {
            path: folder::path(kind.file()),
            source: io::Error::new(io::ErrorKind::InvalidData, "a line is not a valid group"),
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.all && self.groups.is_empty()
    }

    /// Whether the command applies to the metadata group.
    pub(super) fn covers_metadata(&self) -> bool {
        self.all || self.groups.contains(&GroupId::METADATA)
    }

    /// Returns the partitions that the command applies to.
    pub(super) fn partitions(&self) -> GroupSelection {
        let mut groups = self.groups.clone();
        groups.remove(&GroupId::METADATA);
        match (self.all, groups.is_empty()) {
            (true, _) => GroupSelection::All,
            (false, true) => GroupSelection::None,
            (false, false) => GroupSelection::Groups(groups),
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let mut command = Self::default();
        for line in text.split_whitespace() {
            if line == ALL {
                command.all = true;
            } else {
                command.groups.insert(parse_group(line).ok()?);
            }
        }
        Some(command)
    }

    /// Returns the groups as an operator writes them.
    pub fn names(&self) -> Vec<String> {
        if self.all {
            vec![ALL.to_owned()]
        } else {
            self.groups.iter().copied().map(group_number).collect()
        }
    }

    /// Returns the content of the file.
    fn text(&self) -> String {
        self.names().into_iter().map(|name| name + "\n").collect()
    }
}

/// Reads `metadata` or `STREAM/TOPIC/PARTITION`.
pub fn parse_group(text: &str) -> Result<GroupId, String> {
    if text == "metadata" {
        return Ok(GroupId::METADATA);
    }
    let numbers: Option<Vec<u32>> = text.split('/').map(|part| part.parse().ok()).collect();
    let Some(&[stream, topic, partition]) = numbers.as_deref() else {
        let form = "write `metadata`, or STREAM/TOPIC/PARTITION by number as `biplane status` \
                    prints it, such as 0/1/2";
        return Err(form.to_owned());
    };
    GroupId::partition(stream, topic, partition)
        .ok_or_else(|| "no stream, topic or partition has such a high number".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_reads_back() {
        let command = Order {
            all: false,
            groups: [GroupId::METADATA, GroupId::partition(1, 2, 3).unwrap()].into(),
        };
        assert_eq!(Order::parse(&command.text()), Some(command));
        assert!(Order::parse("all\n").unwrap().all);
        assert_eq!(Order::parse(""), Some(Order::default()));
        assert_eq!(Order::parse("metadata\nsomething\n"), None);
    }

    #[test]
    fn only_three_numbers_name_a_partition() {
        for text in [
            "",
            "all",
            "1/2",
            "1/2/3/4",
            "a/b/0",
            "1//3",
            "-1/0/0",
            "4294967295/0/0",
        ] {
            assert!(parse_group(text).is_err(), "{text}");
        }
    }
}
