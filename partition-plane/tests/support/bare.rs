//! What the test and the benchmark that measure only the plane share: an empty disk and inputs.

use biplane_journal::{DirEntry, DiskError, DiskErrorKind, DiskPath, DiskVerb, DiskView};
use biplane_partition_plane::{Config, ConsumerKey, Input, Limits, PollQuery, Strategy};
use biplane_wire::{
    BatchBuilder, ClientId, ClusterId, Command, FrameBuffer, GroupId, HEADER_SIZE, Operation,
    ReplicaId, RequestNumber, RoutedRequestHeader,
};

pub(crate) const WALL: u64 = 1_700_000_000_000_000;

pub(crate) struct Nothing;

impl DiskView for Nothing {
    fn len(&self, _: &DiskPath) -> Result<Option<u64>, DiskError> {
        Ok(None)
    }

    fn read(&self, path: &DiskPath, _: u64, _: &mut [u8]) -> Result<usize, DiskError> {
        let path = path.clone();
        Err(DiskError {
            verb: DiskVerb::Read,
            path,
            kind: DiskErrorKind::NotFound,
        })
    }

    fn list(&self, _: &DiskPath) -> Result<Vec<DirEntry>, DiskError> {
        Ok(Vec::new())
    }
}

pub(crate) fn group(partition: u32) -> GroupId {
    GroupId::partition(1, 2, partition).expect("a legal partition")
}

pub(crate) fn config(replica: u8, replica_count: u8) -> Config {
    Config {
        cluster: ClusterId(1),
        replica: ReplicaId(replica),
        replica_count,
        limits: Limits::default(),
        timers: biplane_vsr::Timers::default(),
        view_probe_attempts_max: 5,
        seed: u64::from(replica) + 1,
    }
}

/// A send to partition 0, whose token is its number.
pub(crate) fn submit(number: u64, batch: &[u8], count: u32) -> Input {
    let mut body = vec![
        22, 0, 0, 0, 1, 4, 1, 0, 0, 0, 1, 4, 2, 0, 0, 0, 2, 4, 0, 0, 0, 0,
    ];
    body.extend(count.to_le_bytes());
    body.extend_from_slice(batch);
    let mut header = RoutedRequestHeader::new(Command::Request);
    header
        .frame
        .set_size(u32::try_from(HEADER_SIZE + body.len()).expect("a small frame"));
    header.set_client(ClientId(7));
    header.set_request(RequestNumber(number));
    header.set_session(1);
    header.set_operation(Operation::SendMessages);
    header.set_group(group(0));
    Input::Submit {
        token: number,
        group: group(0),
        request: FrameBuffer::from_parts(&header, &body),
    }
}

pub(crate) fn batch(count: usize, payload: usize) -> Vec<u8> {
    let mut builder = BatchBuilder::new();
    for id in 0..count {
        builder
            .push(id as u128 + 1, WALL, &vec![id as u8; payload], &[])
            .expect("it fits");
    }
    builder.finish().expect("it fits")
}

pub(crate) fn poll(offset: u64, count: u32) -> Input {
    let query = PollQuery {
        key: ConsumerKey::Consumer(1),
        strategy: Strategy::Offset(offset),
        count,
        auto_commit: false,
        primary_only: false,
    };
    Input::Poll {
        token: 1,
        group: group(0),
        query,
    }
}
