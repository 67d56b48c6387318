//! A send above the size limit gets an error that says so, and its connection goes on.

use std::io::ErrorKind::UnexpectedEof;
use std::time::Duration;

use biplane_wire::{ErrorCode, Header as _, Operation, ReplyHeader};
use iggy::prelude::{
    IggyMessage, MessageClient as _, Partitioning, StreamClient as _, SystemClient as _,
};
use serde_json::json;

use super::cancels::header;
use super::rebuilt::Connector;
use super::{create_topic, ready};
use crate::support::cluster::Cluster;
use crate::support::deployment::Setup;
use crate::support::raw_client::{RawClient, RawError, send_body};
use crate::support::sdk::{self, named};
use crate::support::ways::{Entry, Transport};

const TOO_BIG: u32 = ErrorCode::TooBigMessagePayload.as_u32();

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_official_client_is_told_on_each_transport() {
    let limits = "[message_bus]\nmax_message_size = \"256 KiB\"\n\
                  [websocket]\nmax_frame_size = \"128 KiB\"\n";
    let cluster = Cluster::serving_for((Transport::Quic, 1), limits);
    for (topic, entry, bytes) in [
        ("tcp", Entry(Transport::Tcp, cluster.address(0)), 5_000_000),
        (
            "ws",
            Entry(Transport::WebSocket, cluster.websocket(0)),
            200_000,
        ),
        ("quic", cluster.entry(0), 300_000),
    ] {
        let client = entry.connect_with_defaults().await.unwrap();
        client.create_stream(topic).await.unwrap();
        sdk::create_topic(&client, topic, topic, 1).await.unwrap();
        let connection = client.get_me().await.unwrap().client_id;
        for (bytes, refusal) in [(bytes, Some(TOO_BIG)), (100_000, None)] {
            let message = IggyMessage::builder()
                .payload(vec![1; bytes].into())
                .build();
            let name = named(topic);
            let sent = client
                .send_messages(
                    &name,
                    &name,
                    &Partitioning::partition_id(0),
                    &mut [message.unwrap()],
                )
                .await;
            assert_eq!(sent.err().map(|error| error.as_code()), refusal, "{topic}");
        }
        assert_eq!(client.get_me().await.unwrap().client_id, connection);
        sdk::end(&client).await;
    }
}

#[test]
fn only_a_send_after_a_login_and_within_a_bound_is_answered() {
    let (mut cluster, token) = ready(
        Setup::new(1),
        &[("IGGY_MESSAGE_BUS_MAX_MESSAGE_SIZE", "64 KiB")],
    );
    create_topic(&cluster, 0, &token, json!({}));
    let payload = vec![1; 70_000];
    let mut connector = Connector::start(&cluster, 0);
    assert_eq!(connector.send(0, &payload, b""), Err(TOO_BIG));
    assert_eq!(connector.send(0, b"small", b""), Ok(0));

    // The next frame follows in the same write.
    let mut raw = cluster.raw(0);
    raw.next_request();
    let large = raw.frame(
        Operation::SendMessages,
        0,
        &send_body("s", "t", 0, 1, &payload),
    );
    raw.next_request();
    let small = raw.frame(
        Operation::SendMessages,
        0,
        &send_body("s", "t", 0, 2, b"small"),
    );
    raw.post_frame(&[&large[..], &small].concat()).unwrap();
    for status in [TOO_BIG, 0] {
        assert_eq!(
            raw.answer().unwrap().header::<ReplyHeader>().status(),
            status
        );
    }
    let figures = format!("size={} limit=65536", large.len());
    cluster.wait("size and limit in the log", |cluster| {
        let log = cluster.log(0);
        log.contains(&figures).then_some(()).ok_or(log)
    });

    let anonymous = RawClient::connect(cluster.address(0)).unwrap();
    for (mut link, operation, size) in [
        (anonymous, Operation::SendMessages, 70_000),
        (raw, Operation::CreateStream, 70_000),
        (cluster.raw(0), Operation::SendMessages, u32::MAX),
    ] {
        let mut request = header(operation, link.session(), 9);
        request.frame.set_size(size);
        // Less than the node would wait for the body.
        link.set_patience(Duration::from_secs(20));
        link.post_frame(request.bytes()).unwrap();
        let end = link.answer().unwrap_err();
        assert!(
            matches!(&end, RawError::Io(error) if error.kind() == UnexpectedEof),
            "{operation:?}: {end}"
        );
    }
}
