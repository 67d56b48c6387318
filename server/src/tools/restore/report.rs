//! What a restore says when it has finished a folder.

use std::collections::BTreeSet;

use biplane_wire::GroupId;
use serde_json::{Value, json};

use super::compression::has_compressed_files;
use super::finish::Written;
use super::jumps::Jumps;
use super::record::Record;
use super::segmentation::SegmentRecord;
use super::{Node, keys};
use crate::tools::archive::generations::Generation;
use crate::tools::files::FileError;
use crate::tools::source::{Finding, Origin, Severity, Source};
use crate::tools::words;

pub(super) struct Report<'a> {
    pub(super) node: &'a Node,
    pub(super) source: &'a Source<'a>,
    pub(super) record: &'a Record,
    pub(super) copied_bytes: u64,
    /// The damage that the operator has accepted.
    pub(super) left_out: Vec<Finding>,
    pub(super) jumps: Jumps,
    pub(super) written: Written,
}

impl Report<'_> {
    pub(super) fn show(&self) -> Result<(), FileError> {
        let is_encrypted = self.source.key_fingerprint()?.is_some();
        let is_compressed = has_compressed_files(&self.node.data, self.record)?;
        let mut lines = vec![self.summary(is_encrypted)];
        lines.extend(self.skipped_offsets());
        lines.extend(self.written.forecast.lines());
        lines.extend(self.next_steps());
        self.node
            .format
            .show(&self.to_json(is_encrypted, is_compressed), lines);
        if let Some(warning) = keys::warning(self.node, &self.source.used_keys()) {
            words::complain(warning);
        }
        Ok(())
    }

    fn to_json(&self, is_encrypted: bool, is_compressed: bool) -> Value {
        let manifest = self.source.manifest();
        let state = Some(&self.source.metadata.state);
        let left_out = Vec::from_iter(self.left_out.iter().map(|gap| {
            let mut row = gap.to_json(state);
            row["next_offset"] = json!(gap.group.and_then(|group| self.next_offset(group)));
            row
        }));
        json!({
            "source": self.source.title,
            "generation": manifest.map(|manifest| manifest.generation().to_string()),
            "began_at": manifest.map(|manifest| manifest.began_at),
            "final": self.source.is_final(),
            "jumps": self.jumps.count,
            "later_generation": self.later().map(|(name, _)| name.to_string()),
            "data": self.node.data.to_string_lossy(),
            "cluster": self.node.cluster_name,
            "replica_id": self.node.identity.replica.0,
            "replica_count": self.node.identity.replica_count,
            "partitions": self.record.partitions.len(),
            "messages": self.messages(),
            "bytes": self.record.all_segments().map(|segment| segment.size).sum::<u64>(),
            "copied_bytes": self.copied_bytes,
            "encrypted": is_encrypted,
            "compressed": is_compressed,
            "left_out": left_out,
            "expired": self.written.forecast.to_json(),
        })
    }

    fn summary(&self, is_encrypted: bool) -> String {
        let partitions = words::counted(self.record.partitions.len() as u64, "partition");
        let messages = words::messages(self.messages());
        let key = if self.source.used_keys().required().count() > 1 {
            ", encrypted with the encryption.key and encryption.previous_keys of the source"
        } else if is_encrypted {
            ", encrypted with the encryption.key of the source"
        } else {
            ""
        };
        let gaps = match self.left_out.len() as u64 {
            0 => String::new(),
            count => format!(
                ", with {} that all nodes must list alike",
                words::counted(count, "gap")
            ),
        };
        format!(
            "Restored the {} into {}: {partitions}, {messages}{key}{gaps}. Copied in this run: {}.",
            self.source.title,
            self.node.data.display(),
            words::bytes(self.copied_bytes),
        )
    }

    /// Says where the partitions continue that have lost unsynced messages.
    fn skipped_offsets(&self) -> Vec<String> {
        let is_unsynced = |gap: &&Finding| gap.severity == Severity::Unsynced;
        let unsynced = self.left_out.iter().filter(is_unsynced);
        let groups = BTreeSet::from_iter(unsynced.filter_map(|gap| gap.group));
        let line = |group| {
            Some(format!(
                "skipped: {} continues at offset {}, above the offsets of its lost messages",
                words::partition(&self.source.metadata.state, group),
                self.next_offset(group)?
            ))
        };
        groups.into_iter().filter_map(line).collect()
    }

    fn next_offset(&self, group: GroupId) -> Option<u64> {
        self.written.next_offsets.get(&group).copied()
    }

    /// Says which offsets new messages get, and what that means for running consumers.
    fn numbering(&self) -> String {
        let count = self.jumps.count;
        let again = match self.jumps.recorded_min {
            None => format!(
                "No backup has recorded this restore, so give the next one from this source \
                 --jumps {}.",
                count + 1
            ),
            Some(least) if least > count.into() => format!(
                "But the backup records an earlier restore. If that has taken messages, restore \
                 all nodes with --jumps {least}."
            ),
            Some(_) => "The backup has recorded that, so the next restore jumps further.".into(),
        };
        let jumps = format!("Jumps: {count}, which all nodes must print alike.");
        if count > 0 {
            let lowest = self.written.next_offsets.values().min().unwrap_or(&0);
            return format!(
                "{jumps} New messages begin at offset {lowest} or above, so running consumers \
                 skip none. {again}"
            );
        }
        if self.jumps.is_lossless {
            return format!("{jumps} New messages continue the offsets of the source. {again}");
        }
        "The offsets of lost messages may be given out again, because --jumps is 0. So restart \
         every consumer that has read beyond the source, before producers send."
            .to_owned()
    }

    fn next_steps(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if let Some((name, _)) = self.later() {
            lines.push(format!("The backup has a later generation, {name}."));
        }
        lines.extend(match self.source.manifest() {
            Some(manifest) if self.source.is_final() => Some(format!(
                "The generation is final: unless its freeze was undone, {} has all that the old \
                 cluster has acknowledged, and running clients carry on.",
                manifest.generation()
            )),
            Some(manifest) => Some(format!(
                "The generation is not final: {} lacks what was acknowledged after {}.",
                manifest.generation(),
                words::time(manifest.began_at)
            )),
            None if self.jumps.is_lossless => None,
            None => Some("The copy lacks what its node had not received.".to_owned()),
        });
        lines.push(self.numbering());
        lines.push(match self.node.identity.replica_count {
            1 => "It is the data folder of a single node. Start it.".to_owned(),
            count => format!(
                "It is the data folder of node {} of {count} in cluster {:?}. Restore the other \
                 nodes from the same source, then start all of them.",
                self.node.identity.replica, self.node.cluster_name
            ),
        });
        lines
    }

    fn messages(&self) -> u64 {
        self.record
            .all_segments()
            .map(SegmentRecord::messages)
            .sum()
    }

    /// Name and freeze of the backup's latest generation, if another one was restored.
    fn later(&self) -> Option<&(Generation, Option<String>)> {
        match &self.source.origin {
            Origin::Backup { later, .. } => later.as_ref(),
            Origin::Node { .. } => None,
        }
    }
}
