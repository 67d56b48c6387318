//! The file in which a graceful shutdown saves the receipts (the last sends of each session and
//! producer), so that the partition recognises a retry after the restart.
//!
//! The file is not synced and never removed. Its checksum is seeded with a hash of the partition's
//! state, so it is valid only while the partition has exactly the messages that it had at that
//! shutdown. There is one row for each session, and then one for each producer. The numbers below
//! are field sizes in bytes.
//!
//! ```text
//! sessions 4 | producers 4 | rows | XXH3 8, seeded with the hash of the state
//! session:  client 16 | request 8 | op 8 | base offset 8
//! producer: packed 16 | user 4 | first content 20 | last content 20 | op 8 | base offset 8
//! content:  count 4, 0 for none | id of the first message 16
//! ```
//!
//! A producer is an idempotent producer, and `packed` is its id, producer epoch and sequence
//! number, as in Kafka. A *content* identifies a batch: `first` is that of the batch with sequence
//! number 0, and `last` that of the newest. An op and a base offset say where a batch is stored.
//!
//! An appendix follows, which releases up to 0.4.0 neither write nor read. It has each producer's
//! latest batches (`recent`, at most `BATCHES_MAX`), whose retries are still recognised. "Stored
//! bytes" is the size of the batch as stored.
//!
//! ```text
//! for each producer: batches 1 | those batches; then XXH3 8 of the whole file, with the same seed
//! batch:    sequence 4 | content 20 | stored bytes 4, 0 for unknown | op 8 | base offset 8
//! ```

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use biplane_wire::v12::Producer;
use biplane_wire::{Checksum, ClientId, Op};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{BATCHES_MAX, BatchLocation, Content, ProducerRow, Receipt, Receipts, StoredBatch};

const NO_LOCATION: BatchLocation = BatchLocation {
    op: Op::ZERO,
    base_offset: 0,
};

fn put_location(location: BatchLocation, bytes: &mut Vec<u8>) {
    bytes.extend(location.op.0.to_le_bytes());
    bytes.extend(location.base_offset.to_le_bytes());
}

fn put_content(content: Option<Content>, bytes: &mut Vec<u8>) {
    bytes.extend(content.map_or(0, |content| content.count).to_le_bytes());
    bytes.extend(content.map_or([0; 16], |content| content.first_id));
}

struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (field, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*field)
    }

    fn location(&mut self) -> Option<BatchLocation> {
        Some(BatchLocation {
            op: Op(u64::from_le_bytes(self.take()?)),
            base_offset: u64::from_le_bytes(self.take()?),
        })
    }

    fn content(&mut self) -> Option<Option<Content>> {
        let content = Content {
            count: u32::from_le_bytes(self.take()?),
            first_id: self.take()?,
        };
        Some((content.count > 0).then_some(content))
    }

    fn batches(&mut self) -> Option<Vec<StoredBatch>> {
        let [count] = self
            .take()
            .filter(|[count]| usize::from(*count) <= BATCHES_MAX)?;
        let batches = (0..count).map(|_| {
            Some(StoredBatch {
                sequence: u32::from_le_bytes(self.take()?),
                content: self.content()??,
                bytes: NonZeroU32::new(u32::from_le_bytes(self.take()?)),
                location: self.location()?,
            })
        });
        batches.collect()
    }

    /// Reads a checksum, and returns whether it matches all bytes of `file` that were read before
    /// it.
    fn take_checksum(&mut self, file: &[u8], messages: u64) -> bool {
        let checksum = xxh3_64_with_seed(&file[..file.len() - self.0.len()], messages);
        self.take() == Some(checksum.to_le_bytes())
    }
}

impl Receipts {
    /// Encodes the file, unless there is nothing to save. `messages` is the hash of the partition's
    /// state.
    pub(crate) fn save(&self, messages: u64) -> Option<Vec<u8>> {
        if self.sessions.is_empty() {
            return None;
        }
        let mut bytes = Vec::new();
        bytes.extend((self.sessions.len() as u32).to_le_bytes());
        bytes.extend((self.producers.len() as u32).to_le_bytes());
        for (client, receipt) in self.sessions.sorted() {
            bytes.extend(client.0.to_le_bytes());
            bytes.extend(receipt.request.to_le_bytes());
            put_location(receipt.location, &mut bytes);
        }
        for ((_, user), row) in &self.producers {
            bytes.extend(row.producer.pack().0.to_le_bytes());
            bytes.extend(user.to_le_bytes());
            put_content(row.first, &mut bytes);
            let last = row.recent.last();
            put_content(last.map(|batch| batch.content), &mut bytes);
            put_location(last.map_or(NO_LOCATION, |batch| batch.location), &mut bytes);
        }
        bytes.extend(xxh3_64_with_seed(&bytes, messages).to_le_bytes());
        if self.producers.is_empty() {
            return Some(bytes);
        }
        for row in self.producers.values() {
            bytes.push(row.recent.len() as u8);
            for batch in &row.recent {
                bytes.extend(batch.sequence.to_le_bytes());
                put_content(Some(batch.content), &mut bytes);
                bytes.extend(batch.bytes.map_or(0, NonZeroU32::get).to_le_bytes());
                put_location(batch.location, &mut bytes);
            }
        }
        bytes.extend(xxh3_64_with_seed(&bytes, messages).to_le_bytes());
        Some(bytes)
    }

    /// Loads the rows of a file. Returns `None` and changes nothing if the file is damaged, or was
    /// saved for other `messages`.
    pub(crate) fn restore(&mut self, file: &[u8], messages: u64) -> Option<()> {
        let mut saved = Self::new(self.capacity);
        let mut reader = Reader(file);
        let sessions = u32::from_le_bytes(reader.take()?);
        let producers = u32::from_le_bytes(reader.take()?);
        let mut receipts = BTreeMap::new();
        for _ in 0..sessions {
            let client = ClientId(u128::from_le_bytes(reader.take()?));
            let receipt = Receipt {
                request: u64::from_le_bytes(reader.take()?),
                location: reader.location()?,
                // The tick at which the send was applied means nothing after a restart.
                tick: 0,
            };
            receipts.insert(client, receipt);
        }
        let mut rows = Vec::new();
        for _ in 0..producers {
            let producer = Producer::unpack(Checksum(u128::from_le_bytes(reader.take()?)))?;
            let user = u32::from_le_bytes(reader.take()?);
            let first = reader.content()?;
            let last_content = reader.content()?;
            let location = reader.location()?;
            let last = last_content.map(|content| StoredBatch {
                sequence: producer.sequence,
                content,
                bytes: None,
                location,
            });
            let row = ProducerRow {
                producer,
                first,
                recent: Vec::from_iter(last),
                tick: 0,
            };
            rows.push((user, row));
        }
        if !reader.take_checksum(file, messages) || receipts.len() > self.capacity {
            return None;
        }
        // The file is overwritten in place, so stale bytes of a longer file may follow, even where
        // the appendix would be.
        let appendix: Option<Vec<_>> = rows.iter().map(|_| reader.batches()).collect();
        let appendix = appendix.filter(|_| reader.take_checksum(file, messages));
        for ((_, row), recent) in rows.iter_mut().zip(appendix.unwrap_or_default()) {
            row.recent = recent;
        }
        for (user, row) in rows {
            saved.put_producer(user, row);
        }
        self.sessions = receipts.into();
        self.producers = saved.producers;
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_an_intact_appendix_a_producer_keeps_its_last_batch() {
        let batch = |sequence| StoredBatch {
            sequence,
            content: Content {
                count: 1,
                first_id: [1; 16],
            },
            bytes: NonZeroU32::new(300),
            location: BatchLocation {
                op: Op(3),
                base_offset: sequence.into(),
            },
        };
        let mut receipts = Receipts::new(4);
        let receipt = Receipt {
            request: 9,
            location: NO_LOCATION,
            tick: 0,
        };
        receipts.sessions.insert(ClientId(5), receipt);
        let row = ProducerRow {
            producer: Producer::new(6, 1, 1),
            first: None,
            recent: vec![batch(0), batch(1)],
            tick: 0,
        };
        receipts.put_producer(0, row);
        let file = receipts.save(7).unwrap();
        let restored = |file: &[u8]| {
            let mut receipts = Receipts::new(4);
            receipts.restore(file, 7).unwrap();
            receipts.producers[&(6, 0)].recent.clone()
        };
        assert_eq!(restored(&file), [batch(0), batch(1)]);
        let last = StoredBatch {
            bytes: None,
            ..batch(1)
        };
        let appendix_at = 8 + 40 + 76 + 8;
        for at in appendix_at..file.len() {
            let mut damaged = file.clone();
            damaged[at] ^= 1;
            assert_eq!(restored(&damaged), [last]);
            assert_eq!(restored(&file[..at]), [last]);
        }
    }

    #[test]
    fn only_an_intact_file_of_the_same_messages_counts() {
        let location = BatchLocation {
            op: Op(3),
            base_offset: 40,
        };
        let mut receipts = Receipts::new(4);
        let receipt = Receipt {
            request: 9,
            location,
            tick: 0,
        };
        receipts.sessions.insert(ClientId(5), receipt);
        let file = receipts.save(7).unwrap();
        let restored = |file: &[u8], messages| {
            let mut receipts = Receipts::new(4);
            receipts.restore(file, messages)?;
            receipts.sessions.get(ClientId(5)).map(|it| it.location)
        };
        assert_eq!(restored(&[&file[..], b"old"].concat(), 7), Some(location));
        assert_eq!(restored(&file, 8), None);
        for at in 0..file.len() {
            let mut damaged = file.clone();
            damaged[at] ^= 1;
            assert_eq!(restored(&damaged, 7), None);
            assert_eq!(restored(&file[..at], 7), None);
        }
    }
}
