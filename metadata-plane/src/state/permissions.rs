//! The rules that decide which permissions allow which action. Applying an op and serving a read
//! both use these rules, so that the two cannot disagree.
//!
//! A user's `Permissions` are flags at three levels: global ones, an entry for each stream, and
//! within that an entry for each topic. Every rule is an OR of such flags, and a flag allows only
//! the actions whose rules list it. Entries are keyed by numeric id, and remain after their stream
//! or topic is deleted (protocol specification, chapter 05, sections 1.2 and 8.2).

use biplane_wire::{Permissions, StreamFlags, TopicFlags};

/// An action that needs a permission. The fields are the numeric ids of the stream and the topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Create a stream.
    CreateStream,
    /// Update, delete or purge a stream.
    ManageStream(u32),
    /// Create a topic in a stream.
    CreateTopic(u32),
    /// Update, delete or purge a topic, add or delete partitions, or delete a partition's messages
    /// below an offset.
    ManageTopic(u32, u32),
    /// See a topic, or use any consumer group command except `SyncConsumerGroup`, by which a client
    /// asks which partitions it owns.
    ReadTopic(u32, u32),
    /// List the topics of a stream.
    ListTopics(u32),
    /// See a stream.
    ReadStream(u32),
    /// List all streams.
    ListStreams,
    /// Create, update or delete users, change permissions, or change another user's password.
    ManageUsers,
    /// See users other than oneself.
    ReadUsers,
    /// See a node's statistics and clients, and download an archive of its diagnostic data.
    ReadServers,
    /// Poll messages; get, store and delete consumer offsets; ask which node leads a partition.
    Poll(u32, u32),
    /// Send messages.
    Send(u32, u32),
}

/// Evaluates the rules for the permissions of one user.
#[derive(Clone, Copy, Debug)]
pub struct Rules<'a>(pub &'a Permissions);

impl<'a> Rules<'a> {
    /// Whether these permissions allow `action`.
    pub fn allow(self, action: Action) -> bool {
        let global = &self.0.global;
        match action {
            Action::CreateStream => global.manage_streams,
            Action::ManageStream(stream) => {
                global.manage_streams || self.stream(stream).is_some_and(|s| s.manage_stream)
            }
            Action::CreateTopic(stream) => self.manages_topics(stream),
            Action::ManageTopic(stream, topic) => self.manages_topic(stream, topic),
            Action::ReadTopic(stream, topic) => self.reads_topic(stream, topic),
            Action::ListTopics(stream) => self.reads_topics(stream),
            Action::ReadStream(stream) => {
                global.manage_streams
                    || global.read_streams
                    || self
                        .stream(stream)
                        .is_some_and(|s| s.manage_stream || s.read_stream)
            }
            Action::ListStreams => global.manage_streams || global.read_streams,
            Action::ManageUsers => global.manage_users,
            Action::ReadUsers => global.manage_users || global.read_users,
            Action::ReadServers => global.manage_servers || global.read_servers,
            Action::Poll(stream, topic) => {
                global.poll_messages
                    || self.reads_topic(stream, topic)
                    || self.stream(stream).is_some_and(|s| s.poll_messages)
                    || self.topic(stream, topic).is_some_and(|t| t.poll_messages)
            }
            Action::Send(stream, topic) => {
                global.send_messages
                    || self.manages_topic(stream, topic)
                    || self.stream(stream).is_some_and(|s| s.send_messages)
                    || self.topic(stream, topic).is_some_and(|t| t.send_messages)
            }
        }
    }

    /// Whether the `GetTopic` request is allowed. Apache Iggy's client libraries look a topic up
    /// before they send or poll, so either permission is enough. A lookup is not an `Action`,
    /// because the rules of actions decide the result of applying an op, and so must equal those of
    /// replicas that run Apache Iggy or the previous release.
    pub(super) fn looks_up_topic(self, stream: u32, topic: u32) -> bool {
        self.allow(Action::Poll(stream, topic)) || self.allow(Action::Send(stream, topic))
    }

    /// Whether the `GetStream` request is allowed for a stream that has these topics. As in Apache
    /// Iggy, the permissions to manage or read all topics are not enough.
    pub(super) fn looks_up_stream(
        self,
        stream: u32,
        mut topics: impl Iterator<Item = u32>,
    ) -> bool {
        let global = &self.0.global;
        let moves_messages = |flags: &StreamFlags| flags.send_messages || flags.poll_messages;
        let grants_any = |flags: &TopicFlags| *flags != TopicFlags::default();
        self.allow(Action::ReadStream(stream))
            || global.send_messages
            || global.poll_messages
            || self.stream(stream).is_some_and(moves_messages)
            || topics.any(|topic| self.topic(stream, topic).is_some_and(grants_any))
    }

    fn stream(self, stream: u32) -> Option<&'a StreamFlags> {
        self.0.streams.get(&stream).map(|entry| &entry.flags)
    }

    fn topic(self, stream: u32, topic: u32) -> Option<&'a TopicFlags> {
        self.0.streams.get(&stream)?.topics.get(&topic)
    }

    fn manages_topics(self, stream: u32) -> bool {
        self.0.global.manage_streams
            || self.0.global.manage_topics
            || self
                .stream(stream)
                .is_some_and(|s| s.manage_stream || s.manage_topics)
    }

    fn manages_topic(self, stream: u32, topic: u32) -> bool {
        self.manages_topics(stream) || self.topic(stream, topic).is_some_and(|t| t.manage_topic)
    }

    fn reads_topics(self, stream: u32) -> bool {
        self.manages_topics(stream)
            || self.0.global.read_streams
            || self.0.global.read_topics
            || self
                .stream(stream)
                .is_some_and(|s| s.read_stream || s.read_topics)
    }

    fn reads_topic(self, stream: u32, topic: u32) -> bool {
        self.reads_topics(stream)
            || self
                .topic(stream, topic)
                .is_some_and(|t| t.manage_topic || t.read_topic)
    }
}
