//! A server that speaks only protocol 0.11, such as Apache Iggy 0.9, as the source of a copy.
//! [`super::iggy_reader`] reads its messages.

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
use super::iggy_reader::{Counts, IggyReader, Requests};
use super::page::Page;
use super::positions::{Group, Owner, Positions};
use super::source::{self, Partition, READERS_MAX, Reader, Source, choose};
use crate::driver::net::hosts::parse_address;
use crate::tools::commands::topic_address::FAILOVER_TIMEOUT;
use crate::tools::connect::link::{self, Client, Link};
use crate::tools::connect::{ClearText, Error, Outcome};
use crate::tools::names::{Kind, Resolver};

const ANSWER_LIMIT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(200);
/// Only a leader stores offsets, and a follower must not delay the copy.
const PIN_TIMEOUT: Duration = Duration::from_millis(500);
/// How often a read is tried whose answer contradicts the topic's counts.
const READ_ATTEMPTS_MAX: u32 = 25;
/// How often an offset must be absent. Apache Iggy gives the same answer if it cannot read one.
const ABSENT_ANSWERS: usize = 3;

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
    /// The counts of each partition, and when they were requested. The readers share them, since
    /// one answer has all partitions.
    counts: Mutex<(Instant, Vec<Counts>)>,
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
            counts: Mutex::new((Instant::now(), Vec::new())),
        })
    }

    fn read_of_topic(&self, code: ClientCode) -> Result<Message> {
        let (stream, topic) = self.ids;
        let request = TopicRequest { stream, topic }.encode();
        self.connection.lock().read(code, &request)
    }

    fn reader(&self) -> IggyReader<IggyRequests<'_>> {
        let server = Arc::clone(&self.connection.lock().server);
        IggyReader::new(IggyRequests {
            source: self,
            connection: Connection { server, link: None },
        })
    }

    /// Returns a group's last stored offset.
    fn offset(&self, group: u32, partition: u32) -> Result<Option<u64>> {
        let request = GetConsumerOffset {
            consumer: Consumer {
                kind: ConsumerKind::Group,
                id: Identifier::Numeric(group),
            },
            stream: self.ids.0,
            topic: self.ids.1,
            partition: OptionalPartition(Some(partition)),
        };
        let mut connection = self.connection.lock();
        let reply = connection.read(ClientCode::GetConsumerOffset, &request.encode())?;
        match reply.body() {
            [] => Ok(None),
            body => Ok(Some(decode::<ConsumerOffset>(body)?.stored_offset)),
        }
    }

    /// Describes the topic, and notes its `counts`.
    fn describe_with(&self, counts: &mut (Instant, Vec<Counts>)) -> Result<Description> {
        let requested = Instant::now();
        let reply = self.read_of_topic(ClientCode::GetTopic)?;
        if reply.body().is_empty() {
            return Err(source::deleted());
        }
        let TopicDetails { topic, partitions } = decode(reply.body())?;
        if topic.created_at != self.created_at {
            return Err(source::deleted());
        }
        let counted = partitions.iter().map(|it| Counts {
            end: end_of(it.current_offset, it.messages_count > 0),
            messages: it.messages_count,
            bytes: it.size,
        });
        *counts = (requested, counted.collect());
        let partitions = partitions.iter().zip(&counts.1).map(|(it, counts)| {
            let (id, incarnation) = (it.id, it.created_at);
            (Partition { id, incarnation }, counts.end)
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
}

impl Source for IggySource {
    fn describe(&self) -> Result<Description> {
        self.describe_with(&mut self.counts.lock())
    }

    /// The protocol cannot list the consumers outside a group.
    fn positions(&self) -> Result<Positions> {
        let (mut positions, mut absent) = (Positions::default(), Vec::new());
        let reply = self.read_of_topic(ClientCode::GetConsumerGroups)?;
        for group in decode_all::<ConsumerGroupRecord<'_>>(reply.body())? {
            positions.add_group(group.name.as_str(), Group::default());
            let partitions = 0..group.partitions_count;
            absent.extend(partitions.map(|id| (id, group.id, group.name.to_string())));
        }
        let mut reader = self.reader();
        for round in 0..ABSENT_ANSWERS {
            for (id, group, name) in std::mem::take(&mut absent) {
                // This waits until a partition that has messages answers again.
                let has_messages = || {
                    self.counts
                        .lock()
                        .1
                        .get(id as usize)
                        .is_some_and(|it| it.messages > 0)
                };
                if round == 1 && has_messages() {
                    reader.bounds(Partition { id, incarnation: 0 })?;
                }
                match self.offset(group, id)? {
                    Some(last) => positions.add(id, Owner::Group(name), last.saturating_add(1)),
                    None => absent.push((id, group, name)),
                }
            }
        }
        Ok(positions)
    }

    fn readers(&self) -> Result<Vec<Box<dyn Reader + '_>>> {
        let reader = |_| Box::new(self.reader()) as Box<dyn Reader>;
        Ok((0..READERS_MAX).map(reader).collect())
    }

    fn reports_purges(&self) -> bool {
        false
    }

    fn release_advice(&self, consumer: u32) -> Option<String> {
        Some(format!("delete the offsets of consumer {consumer} there"))
    }
}

struct IggyRequests<'a> {
    source: &'a IggySource,
    connection: Connection,
}

impl Requests for IggyRequests<'_> {
    fn poll(&mut self, partition: u32, from: u64, count: u64, retries: bool) -> Result<Polled> {
        let timeout = if retries {
            FAILOVER_TIMEOUT
        } else {
            Duration::ZERO
        };
        let strategy = (PollingKind::Offset, from);
        let request = poll_request(self.source.ids, partition, strategy, count as u32).encode();
        let code = ClientCode::PollMessages.as_u32();
        let read = |link: &mut Link| link.read(code, Context::default(), &request);
        let reply = self.connection.request(timeout, read);
        let reply = reply.map_err(Failure::Source)?;
        let head: PolledMessages<'_> = decode(reply.body())?;
        let end = end_of(head.current_offset, head.messages_count > 0);
        let page = Page::of_reply(reply, PolledMessages::HEAD_SIZE, from);
        let page = page.map_err(Failure::Source)?;
        Ok(Polled { page, end })
    }

    fn counts(&mut self, partition: u32) -> Result<Counts> {
        let began = Instant::now();
        let mut counts = self.source.counts.lock();
        if counts.0 < began {
            self.source.describe_with(&mut counts)?;
        }
        let found = counts.1.get(partition as usize).copied();
        found.ok_or_else(|| {
            Failure::Mismatch(format!("partition {partition} of the source was deleted"))
        })
    }

    fn earlier_counts(&self, partition: u32) -> Counts {
        let counts = self.source.counts.lock();
        counts
            .1
            .get(partition as usize)
            .copied()
            .unwrap_or_default()
    }

    fn pause(&mut self, attempts: u32) -> bool {
        std::thread::sleep(PAUSE);
        attempts < READ_ATTEMPTS_MAX
    }

    fn pin(&mut self, partition: u32, consumer: u32, last_read: Option<u64>) -> Result<bool> {
        let key = OffsetKey::Consumer(consumer);
        let (operation, body) = key.encode_write(self.source.ids, partition, last_read);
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
