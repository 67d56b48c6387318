//! One generation of a backup, in a folder or a bucket, as the source of a copy.

use std::ops::ControlFlow;
use std::path::Path;
use std::time::Duration;

use biplane_metadata_plane::state::MetadataState;
use biplane_metadata_plane::state::streams::{Stream, Topic};
use biplane_partition_plane::cipher::{self, Cipher};
use biplane_partition_plane::consumer_offsets::Meaning;
use biplane_partition_plane::{ConsumerKey, gap};
use biplane_wire::{GroupId, Options};

use super::description::Description;
use super::failure::{Failure, Result};
use super::page::Page;
use super::positions::{Group, Owner, Positions};
use super::source::{Amount, Bounds, Partition, Reader, Source, choose};
use crate::driver::node::encryption::VisibleKeys;
use crate::tools::archive::generations::Generation;
use crate::tools::archive::{Archive, Manifest, Part};
use crate::tools::files::Lock;
use crate::tools::names::{Kind, Resolver};
use crate::tools::progress::Progress;
use crate::tools::source::read_backup_chunk;
use crate::tools::store::{Access, Location};
use crate::tools::words;

/// Each reader has a whole chunk in memory, so there are fewer than for a server.
const READERS: usize = 3;
/// How long a request to a bucket is repeated.
const STORE_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct BackupSource {
    archive: Archive,
    /// Keeps a run of `biplane backup` from removing the generation from a folder.
    _pin: Option<Lock>,
    manifest: Manifest,
    stream: (u32, String),
    topic: Topic,
    /// `None` if the messages are not encrypted.
    keys: Option<Box<dyn Cipher>>,
}

/// Returns the keys that decrypt the backup's messages, if they are encrypted.
fn keys_for(manifest: &Manifest, config: Option<&Path>) -> Result<Option<Box<dyn Cipher>>> {
    let used = manifest.keys();
    if used.is_empty() {
        return Ok(None);
    }
    let keys = VisibleKeys::read(config).map_err(Failure::of_source)?;
    let is_given = |key: &&String| keys.as_ref().is_some_and(|keys| keys.covers(key));
    let lacking = Vec::from_iter(used.required().filter(|key| !is_given(key)).cloned());
    match keys.and_then(|keys| keys.cipher()) {
        Some(cipher) if lacking.is_empty() => {
            words::complain(
                "the backup is encrypted; the target stores its messages as plaintext, unless it \
                 encrypts too",
            );
            Ok(Some(cipher))
        }
        _ => Err(Failure::of_source(format!(
            "the backup is encrypted, and the keys with these fingerprints are missing: {}. Pass \
             --config with a configuration file of its cluster, or set IGGY_ENCRYPTION_ENABLED \
             and IGGY_ENCRYPTION_KEY",
            lacking.join(", ")
        ))),
    }
}

fn find<'a>(
    state: &'a MetadataState,
    resolver: Resolver<'_>,
    [stream, topic]: [&str; 2],
) -> Result<(&'a Stream, &'a Topic)> {
    let streams = state.streams().by_id();
    let names = streams.values().map(|it| (it.id, it.name.clone()));
    let stream = &streams[&choose(resolver, Kind::Stream, stream, names)?];
    let names = stream.topics().values().map(|it| (it.id, it.name.clone()));
    let topic = &stream.topics()[&choose(resolver, Kind::Topic, topic, names)?];
    Ok((stream, topic))
}

fn has_messages(manifest: &Manifest, found: &Result<(&Stream, &Topic)>) -> bool {
    found.as_ref().is_ok_and(|(stream, topic)| {
        let ids = topic.partitions.iter().map(|it| it.id);
        ids.filter_map(|id| GroupId::partition(stream.id, topic.id, id))
            .filter_map(|group| manifest.partitions.get(&group.0))
            .any(|part| part.messages() > 0)
    })
}

/// Refuses a topic of which the `latest` generation has no message, if one from before a deletion
/// or purge has some. Whoever undoes that mistake wants the latter, and an empty copy would set the
/// target's positions, which the right copy then leaves alone.
fn refuse_if_removed(
    archive: &Archive,
    latest: &Manifest,
    resolver: Resolver<'_>,
    names: [&str; 2],
) -> Result<()> {
    let generations = archive.generations().flatten();
    for earlier in generations.filter(|it| latest.is_before_removal(it)) {
        let (manifest, metadata) = archive.read(Some(earlier)).map_err(Failure::of_source)?;
        if has_messages(&manifest, &find(&metadata.state, resolver, names)) {
            return Err(Failure::of_source(format!(
                "the latest generation, {}, has no message of this topic. To copy it as it was \
                 before its deletion or purge, add --generation {earlier}",
                latest.generation()
            )));
        }
    }
    Ok(())
}

impl BackupSource {
    pub(super) fn open(
        place: &Path,
        generation: Option<&Generation>,
        config: Option<&Path>,
        resolver: Resolver<'_>,
        names: [&str; 2],
    ) -> Result<Self> {
        let location = Location::parse(place).map_err(Failure::of_source)?;
        let archive =
            Archive::open(&location, Access::Read, STORE_TIMEOUT).map_err(Failure::of_source)?;
        let pin = archive.pin();
        let (manifest, metadata) = archive.read(generation).map_err(Failure::of_source)?;
        let found = find(&metadata.state, resolver, names);
        if generation.is_none() && !has_messages(&manifest, &found) {
            refuse_if_removed(&archive, &manifest, resolver, names)?;
        }
        let (stream, topic) = found?;
        Ok(Self {
            keys: keys_for(&manifest, config)?,
            archive,
            _pin: pin,
            manifest,
            stream: (stream.id, stream.name.clone()),
            topic: topic.clone(),
        })
    }

    /// `None` for a partition that never had a message.
    fn part(&self, partition: u32) -> Option<(GroupId, &Part)> {
        let group = GroupId::partition(self.stream.0, self.topic.id, partition)?;
        Some((group, self.manifest.partitions.get(&group.0)?))
    }

    /// Returns the plaintext of the first chunk that has messages at or after `from`.
    fn page(&self, partition: u32, from: u64, amount: Amount) -> Result<Page> {
        let mut batches = Vec::new();
        let Some((group, part)) = self.part(partition) else {
            return Page::of_batches(batches, from).map_err(Failure::Source);
        };
        let from = from.max(part.first);
        for chunk in part.chunks_at(&(from..u64::MAX)) {
            let mut undecrypted = None;
            let read = read_backup_chunk(
                &self.archive,
                &self.manifest,
                group,
                chunk,
                &mut |header, bytes| {
                    if header.meta().next_offset() <= from || gap::is_gap(bytes) {
                        return ControlFlow::Continue(());
                    }
                    if batches.is_empty() && matches!(amount, Amount::Bytes(_)) {
                        batches.reserve(chunk.bytes as usize);
                    }
                    match &self.keys {
                        Some(keys) => match cipher::decrypt_batch(&**keys, bytes) {
                            Ok(plain) => batches.extend_from_slice(plain.as_bytes()),
                            Err(offset) => undecrypted = Some(offset),
                        },
                        None => batches.extend_from_slice(bytes),
                    }
                    match (amount, undecrypted) {
                        (Amount::Bytes(_), None) => ControlFlow::Continue(()),
                        _ => ControlFlow::Break(()),
                    }
                },
            );
            read.map_err(|finding| {
                Failure::of_source(format!("the backup cannot be read: {}", finding.text))
            })?;
            if let Some(offset) = undecrypted {
                return Err(Failure::of_source(format!(
                    "no key decrypts the message at offset {offset} of partition {partition}"
                )));
            }
            if !batches.is_empty() {
                break;
            }
        }
        Page::of_batches(batches, from).map_err(Failure::Source)
    }
}

impl Source for BackupSource {
    fn describe(&self) -> Result<Description> {
        let topic = &self.topic;
        let part = |id| self.part(id).map(|(_, part)| part);
        let partitions = topic.partitions.iter().map(|it| {
            let (id, incarnation) = (it.id, it.incarnation());
            (
                Partition { id, incarnation },
                part(id).map_or(0, Part::messages_end),
            )
        });
        let parts = topic.partitions.iter().filter_map(|it| part(it.id));
        let description = Description {
            cluster: self.manifest.history.unwrap_or(0),
            stream: self.stream.1.clone(),
            name: topic.name.clone(),
            created_at: topic.created_at,
            messages: parts.map(Part::messages).sum(),
            partitions: partitions.collect(),
            ..Description::default()
        };
        let explicit = topic.options.block(true);
        let explicit = Options::parse(&explicit).map_err(Failure::of_source)?;
        let compression = topic.compression.as_u8();
        let in_effect = (topic.message_expiry, topic.max_topic_size, compression);
        Ok(description.with_stored_options(explicit.iter(), in_effect))
    }

    fn positions(&self) -> Result<Positions> {
        let mut positions = Positions::default();
        let groups = self.topic.groups();
        for group in groups.values() {
            positions.add_group(&group.name, Group::default());
        }
        for partition in self.topic.partition_ids() {
            let offsets = self.part(partition).map(|(_, part)| part.offsets.by_key());
            for (key, stored) in offsets.unwrap_or_default() {
                let owner = match key.owner() {
                    ConsumerKey::Consumer(id) => Some(Owner::Consumer(id)),
                    ConsumerKey::Group(id) => {
                        groups.get(&id.into()).map(|it| match key.meaning() {
                            Meaning::External => Owner::External(it.name.clone()),
                            _ => Owner::Group(it.name.clone()),
                        })
                    }
                };
                if let Some(owner) = owner {
                    positions.add(partition, owner, key.holds_from(stored).unwrap_or(stored));
                }
            }
        }
        Ok(positions)
    }

    fn readers(&self) -> Result<Vec<Box<dyn Reader + '_>>> {
        Ok(Vec::from_iter(
            (0..READERS).map(|_| Box::new(self) as Box<dyn Reader>),
        ))
    }

    fn is_live(&self) -> bool {
        false
    }

    fn check(&self, starts: &[(Partition, u64)]) -> Result<()> {
        let offsets = |&(partition, from): &(Partition, u64)| {
            let part = self.part(partition.id);
            part.map_or(0..0, |(_, part)| from.max(part.first)..part.end)
        };
        let total = starts
            .iter()
            .filter_map(|&(partition, from)| Some(self.part(partition.id)?.1.messages_from(from)));
        let progress = Progress::start_quietly("checking", total.sum(), words::messages);
        let check = |share: usize| {
            for start in starts.iter().skip(share).step_by(READERS) {
                let mut rest = offsets(start);
                while !rest.is_empty() {
                    let page = self.page(start.0.id, rest.start, Amount::Bytes(usize::MAX))?;
                    progress.add(page.records().count() as u64);
                    rest.start = page.first().map_or(rest.end, |_| page.next);
                }
            }
            Ok(())
        };
        std::thread::scope(|scope| {
            let threads = Vec::from_iter((0..READERS).map(|it| scope.spawn(move || check(it))));
            let mut outcomes = threads.into_iter().map(|it| it.join().expect("no panic"));
            outcomes.try_for_each(|outcome: Result<()>| outcome)
        })?;
        progress.finish();
        Ok(())
    }
}

impl Reader for &BackupSource {
    fn bounds(&mut self, partition: Partition) -> Result<Bounds> {
        let part = self.part(partition.id);
        let (oldest, end) = part.map_or((0, 0), |(_, part)| (part.first, part.messages_end()));
        Ok(Bounds { oldest, end })
    }

    fn read(&mut self, partition: Partition, from: u64, amount: Amount) -> Result<Page> {
        self.page(partition.id, from, amount)
    }
}
