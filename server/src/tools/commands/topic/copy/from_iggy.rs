//! A server that speaks only protocol 0.11, such as Apache Iggy 0.9, as the source of a copy.
//!
//! That protocol limits a poll by its count alone, and has nothing that shows a purge. So a reader
//! adapts the count to the size of the messages, and begins each poll with the last message of the
//! poll before it, which must not have changed.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use biplane_wire::request::{GetConsumerOffset, StreamRequest, TopicRequest};
use biplane_wire::response::{
    ConsumerGroupRecord, ConsumerOffset, PolledMessages, StreamDetails, StreamRecord, TopicDetails,
};
use biplane_wire::v12::Context;
use biplane_wire::{
    ClientCode, Codec, Consumer, ConsumerKind, Cursor, Identifier, Message, OptionalPartition,
    PollingKind, ProtocolVersion,
};
use futures_rustls::rustls::ClientConfig;
use parking_lot::Mutex;

use super::client::{OffsetKey, Polled, poll_request};
use super::description::{Description, end_of};
use super::failure::{Failure, Result};
use super::page::{Fingerprint, Page};
use super::positions::{Group, Owner, Positions};
use super::source::{self, Amount, Bounds, Partition, READERS_MAX, Reader, Source, choose};
use crate::driver::net::hosts::parse_address;
use crate::tools::commands::topic_address::FAILOVER_TIMEOUT;
use crate::tools::connect::link::{self, Client, Link};
use crate::tools::connect::{ClearText, Error, Outcome};
use crate::tools::names::{Kind, Resolver};

const ANSWER_LIMIT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(200);
/// Only a leader stores offsets, and a follower must not delay the copy.
const PIN_TIMEOUT: Duration = Duration::from_millis(500);
/// The count of a poll grows by at most this factor, since later messages may be larger.
const COUNT_GROWTH_MAX: u64 = 8;
const COUNT_MAX: u64 = 10_000;

/// How to reach the server.
pub(super) struct Server {
    /// `HOST:PORT`.
    pub(super) address: String,
    pub(super) tls: Option<Arc<ClientConfig>>,
    /// The end of a login's body.
    pub(super) credentials: Vec<u8>,
}

impl Server {
    fn log_in(&self) -> Outcome<Link> {
        let broken = |why: String| Error::Broken(std::io::Error::other(why));
        let address = parse_address(&self.address).map_err(broken)?;
        if self.tls.is_none() {
            ClearText::new(false).check(address, "For TLS, pass --from-cert-file")?;
        }
        let stream = link::dial(address, self.tls.clone(), ANSWER_LIMIT)
            .map_err(|error| broken(format!("{address}: {error}")))?;
        let client = Client::new("biplane", ProtocolVersion::CURRENT)?;
        Link::log_in(stream, &client, &self.credentials)
    }
}

/// A link that is opened again after a failure.
struct Connection {
    server: Arc<Server>,
    link: Option<Link>,
}

impl Connection {
    fn request(
        &mut self,
        timeout: Duration,
        request: impl Fn(&mut Link) -> Outcome<Message>,
    ) -> Outcome<Message> {
        let began = Instant::now();
        loop {
            let link = self.link.take().map_or_else(|| self.server.log_in(), Ok);
            let reply = link.and_then(|mut link| {
                let reply = request(&mut link);
                self.link = matches!(reply, Ok(_) | Err(Error::Status(_))).then_some(link);
                reply
            });
            match reply {
                Err(error) if error.is_transient() && began.elapsed() < timeout => {}
                reply => {
                    return reply.and_then(|reply| link::payload(&reply).map(drop).map(|()| reply));
                }
            }
            std::thread::sleep(PAUSE);
        }
    }

    fn read(&mut self, code: ClientCode, body: &[u8]) -> Result<Message> {
        let read = |link: &mut Link| link.read(code.as_u32(), Context::default(), body);
        self.request(FAILOVER_TIMEOUT, read)
            .map_err(Failure::Source)
    }
}

fn decode<'a, T: Codec<'a>>(body: &'a [u8]) -> Result<T> {
    T::decode(body).map_err(|error| Failure::Source(error.into()))
}

/// Decodes records that follow each other without a count.
fn decode_all<'a, T: Codec<'a>>(body: &'a [u8]) -> Result<Vec<T>> {
    let (mut cursor, mut all) = (Cursor::new(body), Vec::new());
    while cursor.remaining() > 0 {
        all.push(T::read(&mut cursor, "record").map_err(|error| Failure::Source(error.into()))?);
    }
    Ok(all)
}

pub(super) struct IggySource {
    connection: Mutex<Connection>,
    stream_name: String,
    ids: (Identifier<'static>, Identifier<'static>),
    created_at: u64,
}

impl IggySource {
    pub(super) fn open(server: Server, resolver: Resolver<'_>, words: [&str; 2]) -> Result<Self> {
        // The first login is not retried, so that a wrong address fails at once.
        let link = server.log_in().map_err(|error| {
            Failure::of_source(format!("cannot log in at {}: {error}", server.address))
        })?;
        let mut connection = Connection {
            server: Arc::new(server),
            link: Some(link),
        };
        let [stream, topic] = words;
        let missing = |kind, word| Failure::of_source(format!("there is no {kind} {word:?}"));
        // A number may be an id or a name. Other words need no list, and so no right to list.
        let named = |word| Identifier::named(word).map_err(Failure::of_source);
        let identifier = if stream.parse::<u32>().is_ok() {
            let reply = connection.read(ClientCode::GetStreams, &[])?;
            let records = decode_all::<StreamRecord<'_>>(reply.body())?;
            let entries = records.iter().map(|it| (it.id, it.name.to_string()));
            Identifier::Numeric(choose(resolver, Kind::Stream, stream, entries)?)
        } else {
            named(stream)?
        };
        let request = StreamRequest { stream: identifier }.encode();
        let reply = connection.read(ClientCode::GetStream, &request)?;
        if reply.body().is_empty() {
            return Err(missing(Kind::Stream, stream));
        }
        let StreamDetails { stream, topics } = decode(reply.body())?;
        let entries = topics.iter().map(|it| (it.id, it.name.to_string()));
        let id = choose(resolver, Kind::Topic, topic, entries)?;
        let created_at = topics.iter().find(|it| it.id == id).map(|it| it.created_at);
        Ok(Self {
            connection: Mutex::new(connection),
            stream_name: stream.name.to_string(),
            ids: (Identifier::Numeric(stream.id), Identifier::Numeric(id)),
            created_at: created_at.ok_or_else(|| missing(Kind::Topic, topic))?,
        })
    }

    fn read_of_topic(&self, code: ClientCode) -> Result<Message> {
        let (stream, topic) = self.ids;
        let request = TopicRequest { stream, topic }.encode();
        self.connection.lock().read(code, &request)
    }
}

impl Source for IggySource {
    fn describe(&self) -> Result<Description> {
        let reply = self.read_of_topic(ClientCode::GetTopic)?;
        if reply.body().is_empty() {
            return Err(source::deleted());
        }
        let TopicDetails { topic, partitions } = decode(reply.body())?;
        if topic.created_at != self.created_at {
            return Err(source::deleted());
        }
        let partitions = partitions.iter().map(|it| {
            let (id, incarnation) = (it.id, it.created_at);
            let end = end_of(it.current_offset, it.messages_count > 0);
            (Partition { id, incarnation }, end)
        });
        let description = Description {
            stream: self.stream_name.clone(),
            name: topic.name.to_string(),
            created_at: topic.created_at,
            messages: topic.messages_count,
            partitions: partitions.collect(),
            ..Description::default()
        };
        let in_effect = (
            topic.message_expiry,
            topic.max_topic_size,
            topic.compression,
        );
        Ok(description.with_stored_options(topic.explicit_options.0.iter(), in_effect))
    }

    /// The protocol cannot list the consumers outside a group.
    fn positions(&self) -> Result<Positions> {
        let mut positions = Positions::default();
        let reply = self.read_of_topic(ClientCode::GetConsumerGroups)?;
        for group in decode_all::<ConsumerGroupRecord<'_>>(reply.body())? {
            positions.add_group(group.name.as_str(), Group::default());
            for partition in 0..group.partitions_count {
                let request = GetConsumerOffset {
                    consumer: Consumer {
                        kind: ConsumerKind::Group,
                        id: Identifier::Numeric(group.id),
                    },
                    stream: self.ids.0,
                    topic: self.ids.1,
                    partition: OptionalPartition(Some(partition)),
                };
                let mut connection = self.connection.lock();
                let reply = connection.read(ClientCode::GetConsumerOffset, &request.encode())?;
                if !reply.body().is_empty() {
                    let last = decode::<ConsumerOffset>(reply.body())?.stored_offset;
                    let owner = Owner::Group(group.name.to_string());
                    positions.add(partition, owner, last.saturating_add(1));
                }
            }
        }
        Ok(positions)
    }

    fn readers(&self) -> Result<Vec<Box<dyn Reader + '_>>> {
        let server = Arc::clone(&self.connection.lock().server);
        let reader = |_| {
            let server = Arc::clone(&server);
            Box::new(IggyReader {
                connection: Connection { server, link: None },
                ids: self.ids,
                partitions: HashMap::new(),
            }) as Box<dyn Reader>
        };
        Ok((0..READERS_MAX).map(reader).collect())
    }

    fn reports_purges(&self) -> bool {
        false
    }

    fn release_advice(&self, consumer: u32) -> Option<String> {
        Some(format!("delete the offsets of consumer {consumer} there"))
    }
}

/// What a reader remembers of a partition.
#[derive(Default)]
struct History {
    /// The newest message that it has read, with its offset.
    newest: Option<(u64, Fingerprint)>,
    /// The count of the next poll, less one.
    count: u64,
}

struct IggyReader {
    connection: Connection,
    ids: (Identifier<'static>, Identifier<'static>),
    partitions: HashMap<u32, History>,
}

impl IggyReader {
    fn poll(&mut self, partition: u32, from: u64, count: u64) -> Result<Polled> {
        let strategy = (PollingKind::Offset, from);
        let request = poll_request(self.ids, partition, strategy, count as u32).encode();
        let reply = self.connection.read(ClientCode::PollMessages, &request)?;
        let head: PolledMessages<'_> = decode(reply.body())?;
        let end = end_of(head.current_offset, head.messages_count > 0);
        let page = Page::of_reply(reply, PolledMessages::HEAD_SIZE, from);
        let page = page.map_err(Failure::Source)?;
        Ok(Polled { page, end })
    }
}

impl Reader for IggyReader {
    fn bounds(&mut self, partition: Partition) -> Result<Bounds> {
        let polled = self.poll(partition.id, 0, 1)?;
        Ok(Bounds::of(&polled.page, polled.end))
    }

    fn read(&mut self, Partition { id, .. }: Partition, from: u64, amount: Amount) -> Result<Page> {
        let history = self.partitions.entry(id).or_default();
        let overlap = history.newest.filter(|(offset, _)| offset + 1 == from);
        let count = match amount {
            Amount::One => 1,
            Amount::Bytes(_) => history.count + 1,
        };
        let start = overlap.map_or(from, |(offset, _)| offset);
        let page = self.poll(id, start, count + from - start)?.page;
        if let Some(((offset, expected), first)) = overlap.zip(page.first())
            && first.offset == offset
            && first.fingerprint() != expected
        {
            return Err(Failure::Mismatch(format!(
                "the source was purged: partition {id} has another message at offset {offset}"
            )));
        }
        let history = self.partitions.entry(id).or_default();
        if let Some((index, last)) = page.records().enumerate().last() {
            if history
                .newest
                .is_none_or(|(offset, _)| offset < last.offset)
            {
                history.newest = Some((last.offset, last.fingerprint()));
            }
            if let Amount::Bytes(bytes) = amount {
                let fitting = (bytes / page.bytes().len().div_ceil(index + 1)) as u64;
                history.count = fitting.clamp(1, COUNT_MAX.min(count * COUNT_GROWTH_MAX)) - 1;
            }
        }
        Ok(page.starting_at(from))
    }

    fn pin(&mut self, partition: Partition, consumer: u32, last_read: Option<u64>) -> Result<bool> {
        let key = OffsetKey::Consumer(consumer);
        let (operation, body) = key.encode_write(self.ids, partition.id, last_read);
        let write = |link: &mut Link| link.replicate(operation, Context::default(), &[], &body);
        source::is_pinned(self.connection.request(PIN_TIMEOUT, write).map(drop)).map_err(|error| {
            if error.is_transient() {
                let advice = "if this node is a follower, it may lack the newest messages";
                Failure::of_source(format!("{error}; {advice}"))
            } else {
                Failure::Source(error)
            }
        })
    }
}
