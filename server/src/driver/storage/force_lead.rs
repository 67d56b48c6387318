//! The order that `recover force-lead` or `recover accept-damage` leaves for the next start: a text
//! file with one line per group, or the line `all`.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::io;

use biplane_partition_plane::ForceLead;
use biplane_wire::GroupId;

use crate::core::monitor::group_number;
use crate::driver::storage::file_disk::{DataFolder, FolderError};
use crate::driver::storage::markers;

/// Name of the file in the data folder.
pub(crate) const FILE: &str = "force-lead.order";
/// The same for `recover accept-damage`.
pub(crate) const ACCEPT_DAMAGE_FILE: &str = "accept-damage.order";
const ALL: &str = "all";

/// The groups that this node is to lead by force.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Order {
    /// Every group.
    pub(crate) all: bool,
    /// Groups by name, the metadata group included.
    pub(crate) groups: BTreeSet<GroupId>,
}

impl Order {
    /// The order in `folder`; an empty one when there is no file.
    ///
    /// # Errors
    /// The file cannot be read, or has a line that names no group.
    pub(crate) fn read(folder: &DataFolder) -> Result<Self, FolderError> {
        Self::read_from(folder, FILE)
    }

    /// The same for the order in `file`.
    pub(crate) fn read_from(folder: &DataFolder, file: &str) -> Result<Self, FolderError> {
        let text = markers::read(folder, file)?.unwrap_or_default();
        Self::parse(&text).ok_or_else(|| FolderError::Unusable {
            path: folder.path().join(file),
            source: io::Error::new(io::ErrorKind::InvalidData, "a line is not a valid group"),
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.all && self.groups.is_empty()
    }

    /// The part for the metadata plane.
    pub(crate) fn covers_metadata(&self) -> bool {
        self.all || self.groups.contains(&GroupId::METADATA)
    }

    /// The part for the partition plane.
    pub(crate) fn partitions(&self) -> ForceLead {
        let mut groups = self.groups.clone();
        groups.remove(&GroupId::METADATA);
        match (self.all, groups.is_empty()) {
            (true, _) => ForceLead::All,
            (false, true) => ForceLead::None,
            (false, false) => ForceLead::Groups(groups),
        }
    }

    pub(crate) fn write(&self, folder: &DataFolder) -> Result<(), FolderError> {
        markers::write(folder, FILE, &self.text())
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

    /// The content of the file.
    pub(crate) fn text(&self) -> String {
        if self.all {
            return format!("{ALL}\n");
        }
        self.groups.iter().fold(String::new(), |mut text, group| {
            let _ = writeln!(text, "{}", group_number(*group));
            text
        })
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
