//! A load, as the command line names it.

use crate::fixture::producer::Batch;

/// NATS takes a batch as one message, which has a limit.
const SEND_BYTES_MAX: u64 = 8_000_000;

#[derive(Clone)]
pub(super) struct Workload {
    pub(super) name: String,
    pub(super) producers: u32,
    pub(super) partitions: u32,
    pub(super) batch: Batch,
    pub(super) variant: Variant,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Variant {
    Plain,
    /// A consumer stores its offset after each message.
    Consumer,
    /// The clients leave after the warm-up.
    Idle,
}

impl Workload {
    pub(super) fn parse(name: &str) -> Result<Self, &'static str> {
        const EXPECTED: &str = "expected a load such as 64x1000, 4x4x100x1000 or 1x64-consumer, \
            with counts from 1 to 1000, messages of at least 8 B, and sends of at most 8 MB";
        let (numbers, variant) = match name.split_once('-') {
            None => (name, Variant::Plain),
            Some((numbers, "consumer")) => (numbers, Variant::Consumer),
            Some((numbers, "idle")) => (numbers, Variant::Idle),
            Some(_) => return Err(EXPECTED),
        };
        let numbers: Result<Vec<u32>, _> = numbers.split('x').map(str::parse).collect();
        let (counts @ [producers, partitions, messages], bytes) = match numbers.as_deref() {
            Ok(&[producers, partitions]) => ([producers, partitions, 1], 100),
            Ok(&[producers, partitions, messages]) => ([producers, partitions, messages], 100),
            Ok(&[producers, partitions, messages, size]) => {
                ([producers, partitions, messages], size)
            }
            _ => return Err(EXPECTED),
        };
        let batch = Batch::new(messages, bytes as usize);
        let are_counts = counts.iter().all(|count| (1..=1000).contains(count));
        if !are_counts || bytes < 8 || batch.payload() > SEND_BYTES_MAX {
            return Err(EXPECTED);
        }
        Ok(Self {
            name: name.to_owned(),
            producers,
            partitions,
            batch,
            variant,
        })
    }
}
