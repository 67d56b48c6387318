//! The official client as an application would set it up, and an application's patience around it.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use iggy::prelude::{
    AutoLogin, Client, ClientWrapper, Consumer, Credentials, Identifier, IggyClient,
    IggyClientBuilder, IggyDuration, IggyError, IggyExpiry, IggyMessage, MessageClient,
    NonZeroIggyDuration, Partitioning, PersonalAccessTokenClient, PolledMessages, PollingStrategy,
    QuicClient, QuicClientConfigBuilder, SendMessagesResponse, StreamClient, TopicClient,
    TopicCreateOptions,
};
use tokio::time::timeout;

use super::deployment::Deployment;
use super::ways::{Entry, Transport};
use super::{Credential, PASSWORD, USER};

/// A client that does not answer for this long is stuck, which fails the test.
const ATTEMPT_LIMIT: Duration = Duration::from_secs(120);
/// Silence after which a QUIC client takes its node for dead; no kernel tells it.
const QUIC_IDLE_MILLIS: u64 = 5_000;
/// A client keeps dialling a dead node; an application that starts tries the next one sooner.
const NEXT_NODE_AFTER: Duration = Duration::from_secs(4);
/// A node that is slow, and not dead, has this long to accept a login.
const CONNECT_LIMIT: Duration = Duration::from_secs(30);
/// Asked for in one poll.
const POLL_COUNT: u32 = 500;

/// A client of the node at `address` that logs in as root by itself and is connected.
pub(crate) async fn connect(address: SocketAddr) -> Result<IggyClient, IggyError> {
    connect_as(address, USER, PASSWORD).await
}

/// As [`connect`], for any user.
pub(crate) async fn connect_as(
    address: SocketAddr,
    user: &str,
    password: &str,
) -> Result<IggyClient, IggyError> {
    connect_with(
        Entry(Transport::Tcp, address),
        self::password(user, password),
    )
    .await
}

pub(super) fn password(user: &str, password: &str) -> Credentials {
    Credentials::UsernamePassword(user.to_owned(), password.into())
}

pub(super) async fn connect_with(
    Entry(transport, address): Entry,
    credentials: Credentials,
) -> Result<IggyClient, IggyError> {
    // The defaults suit servers that are away for long; here one is away for seconds.
    let pause = Duration::from_millis(200);
    let interval = NonZeroIggyDuration::new(pause).expect("not zero");
    let client = match transport {
        Transport::Tcp => IggyClientBuilder::new()
            .with_tcp()
            .with_server_address(address.to_string())
            .with_auto_sign_in(AutoLogin::Enabled(credentials))
            .with_reconnection_interval(interval)
            .with_reestablish_after(IggyDuration::new(pause))
            .with_no_delay()
            .build()?,
        Transport::WebSocket => IggyClientBuilder::new()
            .with_websocket()
            .with_server_address(address.to_string())
            .with_auto_sign_in(AutoLogin::Enabled(credentials))
            .with_reconnection_interval(interval)
            .with_reestablish_after(IggyDuration::new(pause))
            .build()?,
        Transport::Quic => {
            let config = QuicClientConfigBuilder::new()
                .with_server_address(address.to_string())
                .with_auto_sign_in(AutoLogin::Enabled(credentials))
                .with_reconnection_interval(interval)
                .with_reestablish_after(IggyDuration::new(pause))
                .with_keep_alive_interval(500)
                .with_max_idle_timeout(QUIC_IDLE_MILLIS)
                // Polls of a test are as large as over TCP.
                .with_response_buffer_size(64 << 20)
                .build()?;
            IggyClient::new(ClientWrapper::Quic(QuicClient::create(config.into())?))
        }
    };
    match client.connect().await {
        Ok(()) => Ok(client),
        Err(error) => {
            end(&client).await;
            Err(error)
        }
    }
}

/// Shuts a client down. The QUIC client waits until it has no connection, for ever if its
/// heartbeat or a last auto-commit connects again meanwhile. The next attempt closes that one.
pub(crate) async fn end(client: &IggyClient) {
    for _ in 0..10 {
        if let Ok(ended) = timeout(Duration::from_secs(3), client.shutdown()).await {
            return ended.expect("the client ends");
        }
    }
    panic!("the client does not end");
}

/// The identifier of a name.
pub(crate) fn named(name: &str) -> Identifier {
    Identifier::named(name).expect("a legal name")
}

/// Creates a topic with this many partitions.
pub(crate) async fn create_topic(
    client: &IggyClient,
    stream: &str,
    topic: &str,
    partitions: u32,
) -> Result<(), IggyError> {
    let options = TopicCreateOptions {
        partitions_count: Some(partitions),
        ..TopicCreateOptions::default()
    };
    client
        .create_topic(&named(stream), topic, &options)
        .await
        .map(|_| ())
}

/// Creates a stream with these topics and partition counts. Returns an access token, so that the
/// logins of a load cost the nodes no password hash.
pub(crate) async fn prepare_load(entry: Entry, stream: &str, topics: &[(&str, u32)]) -> Credential {
    let client = entry.connect().await.expect("the client connects");
    let token = client.create_personal_access_token(stream, IggyExpiry::NeverExpire);
    let token = token.await.expect("a token").token;
    client.create_stream(stream).await.expect("a stream");
    for (topic, partitions) in topics {
        let created = create_topic(&client, stream, topic, *partitions).await;
        created.expect("a topic");
    }
    end(&client).await;
    Credential::Token(token)
}

/// All messages of a partition, in polls of a few hundred; their offsets are without a gap.
pub(crate) async fn poll_all(
    client: &IggyClient,
    stream: &str,
    topic: &str,
    partition: u32,
) -> Vec<IggyMessage> {
    let polled = try_poll_all(client, stream, topic, partition).await;
    polled.unwrap_or_else(|error| panic!("poll of partition {partition}: {error}"))
}

/// As [`poll_all`], for a caller that expects a poll to fail.
pub(crate) async fn try_poll_all(
    client: &IggyClient,
    stream: &str,
    topic: &str,
    partition: u32,
) -> Result<Vec<IggyMessage>, IggyError> {
    let mut all: Vec<IggyMessage> = Vec::new();
    loop {
        let next = all.len() as u64;
        let polled = client
            .poll_messages(
                &named(stream),
                &named(topic),
                Some(partition),
                &Consumer::default(),
                &PollingStrategy::offset(next),
                POLL_COUNT,
                false,
            )
            .await?;
        assert_eq!(
            polled.partition_id, partition,
            "the reply names the partition"
        );
        assert_eq!(
            polled.count as usize,
            polled.messages.len(),
            "the reply counts its messages"
        );
        if polled.messages.is_empty() {
            let after = polled.current_offset + u64::from(next > 0);
            assert_eq!(
                after, next,
                "partition {partition}: polls end at the current offset"
            );
            return Ok(all);
        }
        for (offset, message) in (next..).zip(&polled.messages) {
            assert_eq!(
                message.header.offset, offset,
                "partition {partition}: offsets in order"
            );
        }
        all.extend(polled.messages);
    }
}

/// How an application sets up its client.
#[derive(Debug)]
enum Dialing {
    /// At one entry, with every setting at its default.
    Defaults(Entry),
    /// With short pauses, at the first of these nodes that lets it in.
    Brisk(VecDeque<SocketAddr>),
}

/// An application with one client. Once that has connected it is never replaced, so a test sees
/// every stall that a user would.
#[derive(Debug)]
pub(crate) struct Application {
    dialing: Dialing,
    credential: Credential,
    client: Option<IggyClient>,
}

impl Application {
    pub(crate) fn new(addresses: Vec<SocketAddr>, first: usize) -> Self {
        Self::with(Credential::Password, addresses, first)
    }

    pub(crate) fn with(credential: Credential, addresses: Vec<SocketAddr>, first: usize) -> Self {
        let mut addresses = VecDeque::from(addresses);
        addresses.rotate_left(first % addresses.len());
        Self {
            dialing: Dialing::Brisk(addresses),
            credential,
            client: None,
        }
    }

    /// An application whose client has its default settings.
    pub(crate) fn with_defaults(credential: Credential, entry: Entry) -> Self {
        Self {
            dialing: Dialing::Defaults(entry),
            credential,
            client: None,
        }
    }

    /// One attempt to send. Whoever calls it again after an error must accept duplicates.
    pub(crate) async fn send(
        &mut self,
        stream: &str,
        topic: &str,
        partition: u32,
        messages: &mut [IggyMessage],
    ) -> Result<SendMessagesResponse, String> {
        let client = self.client().await?;
        let stream = named(stream);
        let topic = named(topic);
        let partitioning = Partitioning::partition_id(partition);
        answer(client.send_messages(&stream, &topic, &partitioning, messages)).await
    }

    /// One attempt to create a topic.
    pub(crate) async fn create_topic(&mut self, stream: &str, topic: &str) -> Result<(), String> {
        let client = self.client().await?;
        answer(async {
            match create_topic(client, stream, topic, 1).await {
                // An earlier attempt of ours whose answer was lost.
                Err(IggyError::TopicNameAlreadyExists(..)) => Ok(()),
                other => other,
            }
        })
        .await
    }

    /// One attempt to create a stream; its id.
    pub(crate) async fn create_stream(&mut self, name: &str) -> Result<u32, String> {
        let client = self.client().await?;
        Ok(answer(client.create_stream(name)).await?.id)
    }

    /// One attempt at any call of the client.
    pub(crate) async fn call<T>(
        &mut self,
        call: impl AsyncFnOnce(&IggyClient) -> Result<T, IggyError>,
    ) -> Result<T, String> {
        answer(call(self.client().await?)).await
    }

    async fn client(&mut self) -> Result<&IggyClient, String> {
        if self.client.is_none() {
            self.client = Some(self.connect().await?);
        }
        Ok(self.client.as_ref().expect("made above"))
    }

    async fn connect(&mut self) -> Result<IggyClient, String> {
        let addresses = match &mut self.dialing {
            Dialing::Defaults(entry) => {
                return answer(entry.connect_with_defaults_as(&self.credential)).await;
            }
            Dialing::Brisk(addresses) => addresses,
        };
        let credential = &self.credential;
        let dial = |(turn, address): (u32, SocketAddr)| {
            Box::pin(async move {
                tokio::time::sleep(NEXT_NODE_AFTER * turn).await;
                let credentials = match credential {
                    Credential::Password => password(USER, PASSWORD),
                    Credential::Token(token) => {
                        Credentials::PersonalAccessToken(token.as_str().into())
                    }
                };
                let client = connect_with(Entry(Transport::Tcp, address), credentials).await;
                client.map_err(|error| format!("connection to {address}: {error}"))
            })
        };
        let attempts: Vec<_> = (0..).zip(addresses.iter().copied()).map(dial).collect();
        addresses.rotate_left(1);
        match timeout(CONNECT_LIMIT, futures::future::select_all(attempts)).await {
            Ok((first_outcome, ..)) => first_outcome,
            Err(_) => Err(format!(
                "no connection to {addresses:?} in {CONNECT_LIMIT:?}"
            )),
        }
    }

    /// Lets the client go.
    pub(crate) async fn close(&mut self) {
        if let Some(client) = self.client.take() {
            let _ = timeout(Duration::from_secs(1), client.shutdown()).await;
        }
    }
}

async fn answer<T>(call: impl Future<Output = Result<T, IggyError>>) -> Result<T, String> {
    let outcome = timeout(ATTEMPT_LIMIT, call).await;
    outcome
        .expect("the client is not stuck")
        .map_err(|error| error.to_string())
}

impl Deployment {
    /// An application that begins at node `first`.
    pub(crate) fn application(&self, first: usize) -> Application {
        Application::with(self.credential.clone(), self.addresses(), first)
    }
}

/// Creates a stream with one topic, which must succeed.
pub(crate) async fn create_stream_with(
    client: &IggyClient,
    stream: &str,
    topic: &str,
    partitions: u32,
) {
    client.create_stream(stream).await.expect("a stream");
    let created = create_topic(client, stream, topic, partitions).await;
    created.expect("a topic");
}

/// Polls a partition from the offset that `consumer` has stored.
pub(crate) async fn poll_next(
    client: &IggyClient,
    place: (&Identifier, &Identifier, u32),
    consumer: &Consumer,
    count: u32,
    commits: bool,
) -> PolledMessages {
    let ((stream, topic, id), next) = (place, PollingStrategy::next());
    let poll = client.poll_messages(stream, topic, Some(id), consumer, &next, count, commits);
    poll.await.expect("the poll is answered")
}
