//! What the official client does not do on demand: wrong secrets, replays, limits, damaged frames.

use std::io::Write as _;
use std::net::TcpStream;
use std::time::Duration;

use biplane_wire::request::{ClientVersion, PollMessages};
use biplane_wire::response::LoginReply;
use biplane_wire::v12::{self, code, status, *};
use biplane_wire::*;
use iggy::prelude::{self as sdk, UserClient as _};
use rustix::process::Signal;

use crate::site::{Site, Way, program};
use crate::support::raw_client::{RawClient, send_body};
use crate::{create_topic, seeds, stored, wait_until};

const SECRET: [u8; 32] = [9; 32];
const READ: u8 = 2;
const SEND: u8 = 160;

struct Link {
    socket: TcpStream,
    reader: RawClient,
    client: ClientId,
    session: u64,
    /// The number of the last request.
    number: u64,
    context: Context,
}

fn version() -> ClientVersion<'static> {
    let name = Name::new("raw").unwrap();
    ClientVersion {
        protocol: VERSION,
        sdk_name: name,
        sdk_version: name,
    }
}

fn status_of(reply: &Message) -> u32 {
    reply.header::<ReplyHeader>().status()
}

fn names() -> [Identifier<'static>; 2] {
    ["s", "t"].map(|it| Identifier::named(it).unwrap())
}

impl Link {
    fn dial(site: &Site, node: usize) -> Self {
        let socket = TcpStream::connect(site.nodes.address(node)).unwrap();
        socket
            .set_read_timeout(Some(Duration::from_secs(60)))
            .unwrap();
        let reader = RawClient::over(socket.try_clone().unwrap());
        Self {
            socket,
            reader,
            client: ClientId(7),
            session: 0,
            number: 0,
            context: Context::default(),
        }
    }

    fn log_in(site: &Site, node: usize) -> Self {
        Self::dial(site, node).log_in_as("iggy", 7)
    }

    /// The password is the user's name.
    fn log_in_as(self, user: &str, client: u128) -> Self {
        let mut link = Self {
            client: ClientId(client),
            ..self
        };
        let name = [&[user.len() as u8], user.as_bytes()].concat();
        let body = [&version().encode(), &SECRET[..], &name, &name, &[0; 4]].concat();
        wait_until("a login", || {
            let reply = link.repeat(0, 1, 0, &body);
            link.session = LoginReply::decode(&reply.body()[4..]).map_or(0, |it| it.session);
            link.session != 0
        });
        link
    }

    fn bind(&self, site: &Site, node: usize, secret: [u8; 32]) -> Result<Self, u32> {
        let Self { socket, reader, .. } = Self::dial(site, node);
        let mut link = Self {
            socket,
            reader,
            ..*self
        };
        let bind = BindSession::new(
            version(),
            self.client,
            self.session,
            0,
            Secret::new(&secret),
        );
        match status_of(&link.ask(READ, code::BIND_SESSION, &bind.encode())) {
            0 => Ok(link),
            status => Err(status),
        }
    }

    fn route(&mut self) -> Route {
        let [stream, topic] = names();
        let reply = self.ask(
            READ,
            code::GET_PARTITION_ROUTE,
            &GetRoute::new(stream, topic, 0).encode(),
        );
        let route = Route::decode_exact(reply.body()).unwrap();
        self.context = Context::new(route.incarnation, 0, route.metadata_op);
        route
    }

    fn post(&mut self, number: u64, operation: u8, code: u32, body: &[u8]) {
        let mut header = RequestHeader::new(Command::Request);
        header.set_client(self.client);
        header.set_session(self.session);
        header.set_request(RequestNumber(number));
        header.set_code(code);
        set_operation(&mut header, operation);
        self.context.put(&mut header);
        self.socket
            .write_all(&Message::from_parts(header, body).to_vec())
            .unwrap();
    }

    /// The first answer that is not "try again".
    fn repeat(&mut self, number: u64, operation: u8, code: u32, body: &[u8]) -> Message {
        let mut answer = None;
        wait_until("an answer", || {
            self.post(number, operation, code, body);
            let reply = answer.insert(self.reader.answer().unwrap());
            reply.command() != Command::Reply || ![57, 58].contains(&status_of(reply))
        });
        answer.unwrap()
    }

    fn ask(&mut self, operation: u8, code: u32, body: &[u8]) -> Message {
        self.number += 1;
        self.repeat(self.number, operation, code, body)
    }

    fn is_evicted(&mut self) -> bool {
        self.ask(READ, 1, &[]).command() == Command::Eviction
    }

    fn fetch(&self, incarnation: u64) -> Vec<u8> {
        let ([stream, topic], partition) = (names(), OptionalPartition(None));
        let consumer = Consumer {
            kind: ConsumerKind::Consumer,
            id: topic,
        };
        let strategy = PollingStrategy {
            kind: PollingKind::Offset,
            value: 0,
        };
        let poll = PollMessages {
            consumer,
            stream,
            topic,
            partition,
            strategy,
            count: 1,
            auto_commit: false,
        };
        let target = FetchTarget::new(0, strategy, 1000, incarnation, 0);
        Fetch::new(
            poll,
            ReadLimits::new(30_000_000, 1, 1000, 40_000_000),
            vec![target],
        )
        .encode()
    }
}

#[test]
fn a_session_needs_its_secret_outlives_its_links_and_ends_with_its_lease() {
    let site = Site::start_with(
        3,
        Way::Tcp,
        program("BIPLANE_BINARY"),
        "[heartbeat]\ninterval = '5s'\n",
    );
    let leader = site.leader();
    let mut first = Link::log_in(&site, leader);
    assert_eq!(
        Link::log_in(&site, 1).session,
        first.session,
        "a repeated login"
    );
    assert_eq!(first.bind(&site, 2, [8; 32]).err(), Some(40));
    let links: Vec<_> = (0..8)
        .map(|_| first.bind(&site, leader, SECRET).unwrap())
        .collect();
    assert!(
        first.reader.answer().is_err(),
        "the ninth link closes the oldest"
    );
    drop(links);
    let mut at_backup = first.bind(&site, (leader + 1) % 3, SECRET).unwrap();
    wait_until("the end of the lease", || at_backup.is_evicted());
    assert_eq!(first.bind(&site, leader, SECRET).err(), Some(40));

    let mut old = Link {
        client: *KEYS.end(),
        ..Link::dial(&site, leader)
    };
    let version = ClientVersion {
        protocol: ProtocolVersion::CURRENT,
        ..version()
    };
    let reply = old.repeat(
        0,
        1,
        0,
        &[&version.encode(), &b"\x04iggy\x04iggy\0\0\0\0"[..]].concat(),
    );
    assert_eq!(
        reply.header::<EvictionHeader>().reason(),
        EvictionReason::SessionError
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replay_is_confirmed_by_the_next_primary_and_refused_by_a_node_that_forgot() {
    for nodes in [3, 1] {
        let mut site = Site::start(nodes, Way::Tcp);
        let client = site.client().await;
        create_topic(&client, 1).await;
        let (leader, send) = (site.leader(), &send_body("s", "t", 0, 1, b"5"));
        let mut link = Link::log_in(&site, leader);
        assert_eq!(
            status_of(&link.ask(SEND, 0, send)),
            status::HISTORY_UNAVAILABLE
        );
        link.route();
        let (first, number) = (link.ask(SEND, 0, send), link.number);
        assert_eq!(
            status_of(&link.repeat(number - 1, SEND, 0, send)),
            status::REQUEST_TOO_OLD
        );
        site.end(leader, Signal::KILL);
        if nodes == 1 {
            site.nodes.start(leader);
        }
        let mut link = link.bind(&site, site.leader(), SECRET).unwrap();
        let replay = link.repeat(number, SEND, 0, send);
        if nodes == 3 {
            assert!(v12::is_committed(replay.header()) && replay.body() == first.body());
        } else {
            assert_eq!(status_of(&replay), status::LIFECYCLE_BUSY);
            link.repeat(number, SEND, 0, send);
            wait_until("the end of the blocked session", || link.is_evicted());
        }
        assert_eq!(stored(&client, 0).await, [5]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lookups_alone_make_the_view_of_a_route_pass_any_that_the_client_has_seen() {
    let site = Site::start(3, Way::Tcp);
    let client = site.client().await;
    create_topic(&client, 1).await;
    stored(&client, 0).await;
    let mut link = Link::log_in(&site, site.leader());
    let first = link.route();
    let mut last = first;
    wait_until("a later view", || {
        last = link.route();
        last.view > first.view + 15
    });
    assert!(last.metadata_op <= first.metadata_op + 3, "{last:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_reads_are_bounded_and_each_gets_one_reply() {
    let site = Site::start(3, Way::Tcp);
    create_topic(&site.client().await, 1).await;
    let mut link = Link::log_in(&site, site.leader());
    let route = link.route();
    let mut backup = link
        .bind(&site, usize::from(route.primary + 1) % 3, SECRET)
        .unwrap();
    for (incarnation, status) in [(route.incarnation, 89), (0, 87)] {
        let reply = backup.ask(READ, code::FETCH, &link.fetch(incarnation));
        assert_eq!(
            Fetched::decode(reply.body()).unwrap().entries[0].0.status,
            status
        );
    }
    wait_until("the refusal of another history", || {
        let reply = backup.ask(READ, code::FETCH, &link.fetch(route.incarnation + 1));
        let status = Fetched::decode(reply.body()).unwrap().entries[0].0.status;
        assert!([58, 87].contains(&status), "{status}");
        status == 87
    });
    let fetch = link.fetch(route.incarnation);
    (1000..1128).for_each(|number| link.post(number, READ, code::FETCH, &fetch));
    assert_eq!(
        status_of(&link.ask(READ, code::FETCH, &fetch)),
        status::TOO_MANY_WAITING
    );
    (0..2).for_each(|_| link.post(1000, READ, code::CANCEL, &[]));
    assert_eq!(status_of(&link.reader.answer().unwrap()), 58);
    link.post(1128, SEND, 0, &send_body("s", "t", 0, 1, b"5"));
    let mut replies: Vec<_> = (0..128).map(|_| link.reader.answer().unwrap()).collect();
    replies.sort_by_key(|it| it.header::<ReplyHeader>().request());
    assert!(
        replies
            .iter()
            .map(|it| it.header::<ReplyHeader>().request().0)
            .eq(1001..=1128)
    );
    assert!(
        replies[..127]
            .iter()
            .all(|it| Fetched::decode(it.body()).unwrap().entries[0].0.next_offset == 1)
    );
}

async fn create_user(client: &sdk::IggyClient, name: &str, poll_messages: bool) {
    let permissions = sdk::Permissions {
        global: sdk::GlobalPermissions {
            poll_messages,
            read_topics: poll_messages,
            ..Default::default()
        },
        streams: None,
    };
    let status = sdk::UserStatus::Active;
    let options = Default::default();
    let created = client.create_user(name, name, status, Some(permissions), &options);
    created.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn logins_of_one_user_evict_no_session_of_another() {
    let keys = "[metadata]\nclients_table_max = 16\n";
    let site = Site::start_with(3, Way::Tcp, program("BIPLANE_BINARY"), keys);
    let leader = site.leader();
    let mut application = Link::log_in(&site, leader);
    create_user(&site.client().await, "guest", false).await;
    for client in 100..140 {
        Link::dial(&site, leader).log_in_as("guest", client);
    }
    assert!(!application.is_evicted());
    wait_until("the warning", || {
        site.nodes.log(leader).contains("sessions_full")
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_reads_of_one_user_leave_room_for_those_of_another() {
    let keys = "[node]\nmemory_budget = '64 MiB'\n";
    let site = Site::start_with(1, Way::Tcp, program("BIPLANE_BINARY"), keys);
    let client = site.client().await;
    create_topic(&client, 1).await;
    create_user(&client, "greedy", true).await;
    let mut link = Link::log_in(&site, 0);
    let route = link.route();
    let fetch = link.fetch(route.incarnation);
    let mut greedy = Vec::new();
    for client in 100..112 {
        let mut other = Link::dial(&site, 0).log_in_as("greedy", client);
        other.context = link.context;
        (1_000..1_128).for_each(|number| other.post(number, READ, code::FETCH, &fetch));
        greedy.push(other);
    }
    let refusal = greedy[11].reader.answer().unwrap();
    assert_eq!(status_of(&refusal), status::TOO_MANY_WAITING);
    link.post(1_000, READ, code::FETCH, &fetch);
    link.post(1_001, SEND, 0, &send_body("s", "t", 0, 1, b"5"));
    for _ in 0..2 {
        assert_eq!(status_of(&link.reader.answer().unwrap()), 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_malformed_request_costs_an_error_and_nothing_else() {
    let site = Site::start(1, Way::Tcp);
    let client = site.client().await;
    create_topic(&client, 1).await;
    let (mut link, seeds) = (Link::log_in(&site, 0), seeds::seeds());
    link.route();
    let kinds = [
        (0, READ, 15),
        (1, UPDATE_RESOURCE, 0),
        (2, READ, 105),
        (5, READ, 106),
        (6, READ, 109),
    ];
    for (kind, operation, code) in kinds {
        for end in 1..seeds[kind].len() {
            let reply = link.ask(operation, code, &seeds[kind][1..end]);
            // A patch without its options is one, of a topic that does not exist.
            let is_rejected = matches!(
                ResultSection::decode(reply.body()),
                Ok(ResultSection::Rejection(1009))
            );
            assert!(
                status_of(&reply) == 3 || is_rejected,
                "type {kind} up to {end}"
            );
        }
    }
    let mut send = send_body("s", "t", 0, 1, b"5");
    let start = SendMessages::decode_metadata(&send).unwrap().1;
    Producer::new(1, 0, 0).put(&mut send[start..]).unwrap();
    for at in start + 52..start + 72 {
        send[at] ^= 0x80;
        assert!([3, 4039].contains(&status_of(&link.ask(SEND, 0, &send))));
        send[at] ^= 0x80;
    }
    assert_eq!(
        status_of(&link.ask(SEND, 0, &send)),
        status::PRODUCER_UNKNOWN
    );
    assert_eq!(
        status_of(&link.ask(Operation::PurgeStream.as_u8(), 0, &names()[0].encode())),
        3
    );
    assert!(stored(&client, 0).await.is_empty() && !link.is_evicted());
}
