//! Finds the object that has a number as its id, and the one that has it as its name.
//!
//! A user who may list the objects gets both from the list. For any other user the list is refused
//! or incomplete, and HTTP cannot ask for a name that is a number. The client protocol can, and it
//! also tells a missing object from one that the user may not see.

use biplane_wire::request::{StreamRequest, TopicRequest, UserRequest};
use biplane_wire::v12::Context;
use biplane_wire::{ClientCode, Codec as _, ErrorCode, Identifier};
use serde_json::Value;

use super::{Entry, Intent, Kind, Target};
use crate::tools::connect::{Cluster, Outcome, Ports, Session};
use crate::tools::status::table::{items, number};
use crate::tools::status::usage::Reader;

/// The kind of an object, with the objects that contain it.
#[derive(Clone, Copy)]
pub(super) enum Lookup<'a> {
    Stream,
    Topic(&'a Target),
    Group(&'a Target, &'a Target),
    User,
}

pub(super) enum Match {
    Absent,
    /// The object exists, and the user may not read it.
    Hidden,
    Visible(Entry),
}

pub(super) struct Candidates {
    pub(super) by_id: Match,
    pub(super) by_name: Match,
}

impl Candidates {
    pub(super) fn among(entries: &[Entry], id: u32, name: &str) -> Self {
        let found = |entry: Option<&Entry>| entry.cloned().map_or(Match::Absent, Match::Visible);
        Self {
            by_id: found(entries.iter().find(|it| it.id == id)),
            by_name: found(entries.iter().find(|it| it.name.as_deref() == Some(name))),
        }
    }
}

fn entry(id: &Value, name: &Value) -> Entry {
    Entry {
        id: number(id) as u32,
        name: name.as_str().map(str::to_owned),
    }
}

impl Lookup<'_> {
    pub(super) fn kind(self) -> Kind {
        match self {
            Self::Stream => Kind::Stream,
            Self::Topic(_) => Kind::Topic,
            Self::Group(..) => Kind::Group,
            Self::User => Kind::User,
        }
    }

    pub(super) fn candidates(
        self,
        cluster: &Cluster,
        intent: Intent,
        id: u32,
        name: &str,
    ) -> Outcome<Candidates> {
        // The rights are read first, because a refused request would count towards an alert.
        let user = cluster.read("/users/me")?;
        let has = |rights: &[&str]| {
            let granted = &user["permissions"]["global"];
            rights.iter().any(|right| granted[right] == true)
        };
        let lists_streams = has(&["read_streams", "manage_streams"]);
        let may_list = match self {
            Self::Stream => lists_streams,
            Self::Topic(_) => lists_streams || has(&["read_topics", "manage_topics"]),
            // A user who may use one group of a topic may list all of them.
            Self::Group(..) => true,
            Self::User => has(&["read_users", "manage_users"]),
        };
        if !may_list {
            if intent == Intent::Monitor && has(&["read_servers", "manage_servers"]) {
                return Ok(Candidates::among(&self.monitored(cluster)?, id, name));
            }
            let ports = match intent {
                Intent::SendOrPoll => Ports::HttpOrTcp,
                _ => Ports::HttpOnly,
            };
            // A frozen cluster opens no session, and a proxy may not pass the client protocol. Only
            // the objects that the user may see are compared then.
            if !cluster.list().frozen
                && let Ok(by_name) = self.by_name(cluster, ports, name)
            {
                return self.with_id(cluster, ports, id, name, by_name);
            }
        }
        let records = self.visible(cluster, user)?;
        let entries = Vec::from_iter(records.iter().map(|it| self.entry_of(it)));
        Ok(Candidates::among(&entries, id, name))
    }

    fn list_path(self) -> String {
        match self {
            Self::Stream => "/streams".to_owned(),
            Self::Topic(stream) => format!("/streams/{}/topics", stream.segment()),
            Self::Group(stream, topic) => format!(
                "/streams/{}/topics/{}/consumer-groups",
                stream.segment(),
                topic.segment()
            ),
            Self::User => "/users".to_owned(),
        }
    }

    fn entry_of(self, record: &Value) -> Entry {
        match self {
            Self::User => entry(&record["id"], &record["username"]),
            _ => entry(&record["id"], &record["name"]),
        }
    }

    /// The records that `user` may see. The command itself reports a missing or hidden parent.
    fn visible(self, cluster: &Cluster, user: Value) -> Outcome<Vec<Value>> {
        if matches!(self, Self::Stream) {
            return stream_records(cluster);
        }
        let listed = match (cluster.read(&self.list_path()), self) {
            (Err(error), Self::User) if error.has_status(403) => return Ok(vec![user]),
            (Err(error), Self::Topic(stream)) if error.has_status(403) => {
                let record = cluster.read(&format!("/streams/{}", stream.segment()));
                record.map(|mut record| record["topics"].take())
            }
            (listed, _) => listed,
        };
        match listed {
            Err(error) if error.has_status(403) || error.has_status(404) => Ok(Vec::new()),
            Err(error) if error.is_missing_topic() => Ok(Vec::new()),
            listed => Ok(items(&listed?).cloned().collect()),
        }
    }

    /// The streams or topics in the figures of `biplane topics`.
    fn monitored(self, cluster: &Cluster) -> Outcome<Vec<Entry>> {
        let (stream, id, name) = match self {
            Self::Topic(stream) => (Some(stream), "topic_id", "topic"),
            _ => (None, "stream_id", "stream"),
        };
        let figures = Reader::of(cluster, stream, None).figures("topics?")?;
        let entries = figures.rows.iter().map(|row| entry(&row[id], &row[name]));
        Ok(entries.collect())
    }

    /// Adds the object with this id to the one with this name.
    fn with_id(
        self,
        cluster: &Cluster,
        ports: Ports,
        id: u32,
        name: &str,
        by_name: Match,
    ) -> Outcome<Candidates> {
        if matches!(by_name, Match::Absent) {
            // The number is an id then, whether or not an object has it.
            return Ok(Candidates::among(&[], id, name));
        }
        let by_id = match cluster.read(&format!("{}/{id}", self.list_path())) {
            Err(error) if error.has_status(404) => Match::Absent,
            Err(error) if error.has_status(403) => Match::Hidden,
            record => Match::Visible(self.entry_of(&record?)),
        };
        // The rights to all topics include none to their streams. Two such streams are the same if
        // they have the same topics.
        if let (Self::Stream, Match::Hidden, Match::Hidden) = (self, &by_id, &by_name) {
            let first_topic = |stream| {
                let body = StreamRequest { stream }.encode();
                let topics = ask(cluster, ports, ClientCode::GetTopics, &body).ok()?;
                // The list begins with its length, and a topic with its id and creation time.
                topics.first_chunk::<16>().copied()
            };
            let of_name = Identifier::named(name).ok().and_then(first_topic);
            if of_name.is_some() && of_name == first_topic(Identifier::Numeric(id)) {
                let name = Some(name.to_owned());
                let by_name = Match::Visible(Entry { id, name });
                return Ok(Candidates { by_id, by_name });
            }
        }
        Ok(Candidates { by_id, by_name })
    }

    fn by_name(self, cluster: &Cluster, ports: Ports, name: &str) -> Outcome<Match> {
        let Ok(named) = Identifier::named(name) else {
            return Ok(Match::Absent);
        };
        let (code, body) = match self {
            Self::Stream => (
                ClientCode::GetStream,
                StreamRequest { stream: named }.encode(),
            ),
            Self::Topic(stream) => {
                let request = TopicRequest {
                    stream: stream.identifier(),
                    topic: named,
                };
                (ClientCode::GetTopic, request.encode())
            }
            Self::User => (ClientCode::GetUser, UserRequest { user: named }.encode()),
            Self::Group(..) => unreachable!("groups are listed"),
        };
        match ask(cluster, ports, code, &body) {
            Err(error) if error.code() == Some(ErrorCode::Unauthorized) => Ok(Match::Hidden),
            // Each record begins with its id, and the reply for a missing object is empty.
            record => Ok(record?.first_chunk().map_or(Match::Absent, |id| {
                Match::Visible(Entry {
                    id: u32::from_le_bytes(*id),
                    name: Some(name.to_owned()),
                })
            })),
        }
    }
}

/// One read of the metadata in the client protocol.
fn ask(cluster: &Cluster, ports: Ports, code: ClientCode, body: &[u8]) -> Outcome<Vec<u8>> {
    // The session asks for no route, so it never uses its own stream and topic.
    let unused = Identifier::Numeric(0);
    let mut session = Session::new(cluster, (unused, unused))?;
    session.ports = ports;
    let reply = session.with_retries(|session| {
        session.at(session.leader(), |link| {
            link.read(code.as_u32(), Context::default(), body)
        })
    })?;
    Ok(reply.body().to_vec())
}

/// All streams, or for a user who may not list them, those that the user's permissions name.
pub(in crate::tools) fn stream_records(cluster: &Cluster) -> Outcome<Vec<Value>> {
    match cluster.read("/streams") {
        Err(error) if error.has_status(403) => {}
        listed => return Ok(items(&listed?).cloned().collect()),
    }
    let user = cluster.read("/users/me")?;
    let mut records = Vec::new();
    for (id, _) in user["permissions"]["streams"]
        .as_object()
        .into_iter()
        .flatten()
    {
        match cluster.read(&format!("/streams/{id}")) {
            Err(error) if error.has_status(403) || error.has_status(404) => {}
            record => records.push(record?),
        }
    }
    Ok(records)
}
