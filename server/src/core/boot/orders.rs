//! The order that `recover force-lead` or `recover accept-damage` leaves for the next start: a text
//! file with one line per group, or the line `all`.

use std::collections::BTreeSet;
use std::io;

use biplane_partition_plane::ForceLead;
use biplane_wire::GroupId;

use super::folder::{self, FileError, Folder};
use crate::core::monitor::group_number;

const ALL: &str = "all";

/// What an operator has ordered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum OrderKind {
    /// The node leads groups that find no primary.
    ForceLead,
    /// The node gives up damaged messages that no peer has.
    AcceptDamage,
}

impl OrderKind {
    pub(crate) const ALL: [Self; 2] = [Self::ForceLead, Self::AcceptDamage];

    /// The subcommand of `biplane recover`.
    pub(super) fn command(self) -> &'static str {
        self.file().trim_end_matches(".order")
    }

    /// The name of its file in the data folder.
    pub(crate) fn file(self) -> &'static str {
        match self {
            Self::ForceLead => "force-lead.order",
            Self::AcceptDamage => "accept-damage.order",
        }
    }
}

/// The groups that an order covers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Order {
    /// Every group.
    pub(crate) all: bool,
    /// Groups by name, the metadata group included.
    groups: BTreeSet<GroupId>,
}

impl Order {
    /// Adds `groups`, or all if there are none, to the order in `folder`, and returns that.
    ///
    /// # Errors
    /// The file cannot be read or written, or has a line that names no group.
    pub fn give(
        folder: &mut dyn Folder,
        kind: OrderKind,
        groups: &[GroupId],
    ) -> Result<Self, FileError> {
        let mut order = Self::read(folder, kind)?;
        order.all |= groups.is_empty();
        order.groups.extend(groups);
        folder::write(folder, kind.file(), &order.text())?;
        Ok(order)
    }

    /// An empty order when there is no file.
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

    /// The part for the metadata plane.
    pub(super) fn covers_metadata(&self) -> bool {
        self.all || self.groups.contains(&GroupId::METADATA)
    }

    /// The part for the partition plane.
    pub(super) fn partitions(&self) -> ForceLead {
        let mut groups = self.groups.clone();
        groups.remove(&GroupId::METADATA);
        match (self.all, groups.is_empty()) {
            (true, _) => ForceLead::All,
            (false, true) => ForceLead::None,
            (false, false) => ForceLead::Groups(groups),
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let mut order = Self::default();
        for line in text.split_whitespace() {
            if line == ALL {
                order.all = true;
            } else {
                order.groups.insert(parse_group(line).ok()?);
            }
        }
        Some(order)
    }

    /// The groups as an operator writes them.
    pub(crate) fn names(&self) -> Vec<String> {
        match self.all {
            true => vec![ALL.to_owned()],
            false => self.groups.iter().copied().map(group_number).collect(),
        }
    }

    /// The content of the file.
    fn text(&self) -> String {
        self.names().into_iter().map(|name| name + "\n").collect()
    }
}

/// Reads `metadata` or `STREAM/TOPIC/PARTITION`.
pub(crate) fn parse_group(text: &str) -> Result<GroupId, String> {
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
    fn an_order_reads_back() {
        let order = Order {
            all: false,
            groups: [GroupId::METADATA, GroupId::partition(1, 2, 3).unwrap()].into(),
        };
        assert_eq!(Order::parse(&order.text()), Some(order));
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
