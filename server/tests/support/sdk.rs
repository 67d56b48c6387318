//! The official client as an application would set it up, and an application's patience around it.

use std::net::SocketAddr;
use std::time::Duration;

use iggy::prelude::{
    AutoLogin, Client, ClientWrapper, Consumer, Credentials, Identifier, IggyClient,
    IggyClientBuilder, IggyDuration, IggyError, IggyMessage, MessageClient, NonZeroIggyDuration,
    Partitioning, PollingStrategy, QuicClient, QuicClientConfigBuilder, SendMessagesResponse,
    StreamClient, TopicClient, TopicCreateOptions,
};
use tokio::time::timeout;

use super::ways::{Entry, Transport};
use super::{Credential, PASSWORD, USER};

/// Longer than any election of a test cluster; an attempt that takes more is given up.
const ATTEMPT_LIMIT: Duration = Duration::from_secs(12);
/// The same for a client that is kept. It only ends a test that has failed.
const KEPT_LIMIT: Duration = Duration::from_secs(120);
/// Silence after which a QUIC client takes its node for dead; no kernel tells it.
const QUIC_IDLE_MILLIS: u64 = 5_000;
/// A client keeps dialling a dead node; the application tries the next one sooner.
const CONNECT_LIMIT: Duration = Duration::from_secs(4);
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
            let _ = client.shutdown().await;
            Err(error)
        }
    }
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

/// All messages of a partition, in polls of a few hundred; their offsets are without a gap.
pub(crate) async fn poll_all(
    client: &IggyClient,
    stream: &str,
    topic: &str,
    partition: u32,
) -> Vec<IggyMessage> {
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
            .await
            .unwrap_or_else(|error| panic!("poll of partition {partition} from {next}: {error}"));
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
            return all;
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

/// An application that keeps a client for as long as it works and otherwise takes a fresh one,
/// at the next of the addresses it knows. That gets load through any fault, but hides what a real
/// application would see, so tests of failover use [`Application::kept`].
#[derive(Debug)]
pub(crate) struct Application {
    entries: Vec<Entry>,
    credential: Credential,
    next: usize,
    client: Option<IggyClient>,
    failures: u32,
    is_kept: bool,
}

impl Application {
    pub(crate) fn new(addresses: Vec<SocketAddr>, first: usize) -> Self {
        Self::with(Credential::Password, addresses, first)
    }

    pub(crate) fn with(credential: Credential, addresses: Vec<SocketAddr>, first: usize) -> Self {
        let entries = addresses.into_iter().map(|it| Entry(Transport::Tcp, it));
        Self {
            entries: entries.collect(),
            credential,
            next: first,
            client: None,
            failures: 0,
            is_kept: false,
        }
    }

    /// An application with one client, which has its defaults and is never replaced.
    pub(crate) fn kept(credential: Credential, entry: Entry) -> Self {
        Self {
            entries: vec![entry],
            is_kept: true,
            ..Self::with(credential, Vec::new(), 0)
        }
    }

    fn attempt_limit(&self) -> Duration {
        if self.is_kept {
            KEPT_LIMIT
        } else {
            ATTEMPT_LIMIT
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
        let (limit, client) = (self.attempt_limit(), self.client().await?);
        let (stream, topic) = (named(stream), named(topic));
        let partitioning = Partitioning::partition_id(partition);
        let attempt = client.send_messages(&stream, &topic, &partitioning, messages);
        let outcome = timeout(limit, attempt).await;
        self.settle(outcome).await
    }

    /// One attempt to create a topic.
    pub(crate) async fn create_topic(&mut self, stream: &str, topic: &str) -> Result<(), String> {
        let (limit, client) = (self.attempt_limit(), self.client().await?);
        let outcome = timeout(limit, create_topic(client, stream, topic, 1)).await;
        let outcome = match outcome {
            // An earlier attempt of ours whose answer was lost.
            Ok(Err(IggyError::TopicNameAlreadyExists(..))) => Ok(Ok(())),
            other => other,
        };
        self.settle(outcome).await
    }

    /// One attempt to create a stream; its id.
    pub(crate) async fn create_stream(&mut self, name: &str) -> Result<u32, String> {
        let (limit, client) = (self.attempt_limit(), self.client().await?);
        let outcome = timeout(limit, client.create_stream(name)).await;
        self.settle(outcome).await.map(|stream| stream.id)
    }

    /// One attempt at any call of the client.
    pub(crate) async fn call<T>(
        &mut self,
        call: impl AsyncFnOnce(&IggyClient) -> Result<T, IggyError>,
    ) -> Result<T, String> {
        let (limit, client) = (self.attempt_limit(), self.client().await?);
        let outcome = timeout(limit, call(client)).await;
        self.settle(outcome).await
    }

    async fn client(&mut self) -> Result<&IggyClient, String> {
        if self.client.is_none() && self.is_kept {
            let connected = self.entries[0]
                .connect_with_defaults_as(&self.credential)
                .await;
            self.client = Some(connected.map_err(|error| error.to_string())?);
        } else if self.client.is_none() {
            let entry @ Entry(_, address) = self.entries[self.next % self.entries.len()];
            self.next += 1;
            let credentials = match &self.credential {
                Credential::Password => Credentials::UsernamePassword(USER.into(), PASSWORD.into()),
                Credential::Token(token) => Credentials::PersonalAccessToken(token.as_str().into()),
            };
            let connected = timeout(CONNECT_LIMIT, connect_with(entry, credentials)).await;
            let client = connected
                .map_err(|_| format!("no connection to {address} in {CONNECT_LIMIT:?}"))?
                .map_err(|error| format!("connection to {address}: {error}"))?;
            self.client = Some(client);
            self.failures = 0;
        }
        Ok(self.client.as_ref().expect("made above"))
    }

    /// An error leaves the client one chance to recover by itself; silence leaves it none, since
    /// the answer to an abandoned request would be read as the answer to the next.
    async fn settle<T>(
        &mut self,
        outcome: Result<Result<T, IggyError>, tokio::time::error::Elapsed>,
    ) -> Result<T, String> {
        let reason = match outcome {
            Ok(Ok(done)) => {
                self.failures = 0;
                return Ok(done);
            }
            Ok(Err(error)) => {
                self.failures = self.failures.saturating_add(1);
                error.to_string()
            }
            Err(_) => {
                self.failures = u32::MAX;
                format!("no answer in {:?}", self.attempt_limit())
            }
        };
        if self.failures > 1 && !self.is_kept {
            self.close().await;
        }
        Err(reason)
    }

    /// Lets the client go.
    pub(crate) async fn close(&mut self) {
        if let Some(client) = self.client.take() {
            let _ = timeout(Duration::from_secs(1), client.shutdown()).await;
        }
    }
}
