//! Clients of both protocols together, and nodes of both releases.

use std::time::Duration;

use biplane_wire::request::ConsumerGroupRequest;
use biplane_wire::{Codec as _, Operation};
use futures::StreamExt as _;
use iggy::prelude::*;
use rustix::process::Signal;

use crate::site::{Site, Way, program};
use crate::support::ports::ClaimedPort;
use crate::support::proxy::Proxy;
use crate::support::raw_client::{RawClient, send_body};
use crate::{PASSWORD, USER, create_topic, id, message, number, stored, wait_until};

fn write(old: &mut RawClient, operation: Operation, body: &[u8]) {
    old.next_request();
    wait_until("a write of 0.11", || old.write(operation, body).is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn both_protocols_share_messages_and_a_group() {
    for nodes in [1, 3] {
        let site = Site::start(nodes, Way::Tcp);
        let (new, (s, t, g)) = (site.client().await, (&id("s"), &id("t"), &id("g")));
        create_topic(&new, 2).await;
        let old = &mut RawClient::login(site.nodes.address(site.leader())).unwrap();
        let producer = new.producer("s", "t").unwrap().idempotent();
        let producer = producer.partitioning(Partitioning::partition_id(0)).build();
        producer.init().await.unwrap();
        producer.send_one(message(0)).await.unwrap();
        write(
            old,
            Operation::SendMessages,
            &send_body("s", "t", 1, 1, b"1"),
        );
        assert_eq!(
            old.poll("s", "t", 0, 0, 9).unwrap().messages[0].payload,
            b"0"
        );
        assert_eq!(stored(&new, 1).await, [1]);

        new.create_consumer_group(s, t, "g").await.unwrap();
        let [stream, topic, group] =
            ["s", "t", "g"].map(|it| biplane_wire::Identifier::named(it).unwrap());
        let membership = ConsumerGroupRequest {
            stream,
            topic,
            group,
        }
        .encode();
        write(old, Operation::JoinConsumerGroup, &membership);
        let mut consumer = new.consumer_group("g", "s", "t").unwrap().build();
        consumer.init().await.unwrap();
        let first = consumer.next().await.unwrap().unwrap();
        consumer.commit(first.checkpoint()).await.unwrap();
        let members = new
            .get_consumer_group(s, t, g)
            .await
            .unwrap()
            .unwrap()
            .members;
        let shares: Vec<_> = members.into_iter().map(|it| it.partitions).collect();
        assert_eq!(shares, [[1 - first.partition_id], [first.partition_id]]);
        write(old, Operation::LeaveConsumerGroup, &membership);
        let second = consumer.next().await.unwrap().unwrap();
        assert_eq!(
            number(&first.message.payload) + number(&second.message.payload),
            1
        );

        // A purge makes another incarnation, which the producer follows by itself.
        write(old, Operation::PurgeStream, &stream.encode());
        producer.send_one(message(2)).await.unwrap();
        assert_eq!(stored(&new, 0).await, [2]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_moves_although_its_reader_has_dropped_what_it_read_ahead() {
    let keys = "[consumer_group]\nrebalancing_timeout = '1 h'\n";
    let site = Site::start_with(1, Way::Tcp, program("BIPLANE_BINARY"), keys);
    let clients = [site.client().await, site.client().await];
    create_topic(&clients[0], 2).await;
    let producer = clients[0].producer("s", "t").unwrap().build();
    producer.init().await.unwrap();
    for number in 0..2 {
        producer.send_one(message(number)).await.unwrap();
    }
    let [mut first, mut second] = clients
        .each_ref()
        .map(|it| it.consumer_group("g", "s", "t").unwrap().build());
    first.init().await.unwrap();
    for _ in 0..2 {
        first.next().await.unwrap().unwrap();
    }
    second.init().await.unwrap();
    let moved = tokio::time::timeout(Duration::from_secs(120), second.next()).await;
    assert_eq!(moved.unwrap().unwrap().unwrap().message.header.offset, 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an older release: scripts/sdk-0.12 --long"]
async fn a_rolling_upgrade_serves_the_new_protocol_once_the_last_old_node_has_stopped() {
    let mut site = Site::start_with(3, Way::Tcp, program("BIPLANE_OLD_BINARY"), "");
    for node in 0..3 {
        site.end(node, Signal::TERM);
        if node == 2 {
            let new = site.log_in(0, USER, PASSWORD).await.unwrap();
            assert_eq!(new.get_streams().await.unwrap().len(), 2);
            return;
        }
        site.nodes.install(node, &program("BIPLANE_BINARY"));
        site.nodes.start(node);
        site.wait_ready();
        wait_until("the warning", || {
            site.nodes.log(node).contains("older_peer")
        });
        assert_eq!(
            site.log_in(node, USER, PASSWORD)
                .await
                .unwrap_err()
                .as_code(),
            14003
        );
        let name = [1, b'a' + node as u8];
        wait_until("a write of 0.11", || {
            let mut clients = site
                .nodes
                .addresses()
                .into_iter()
                .filter_map(|address| RawClient::login(address).ok());
            clients.any(|mut old| old.write(Operation::CreateStream, &name).is_ok())
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_front_address_that_leads_to_the_leader_serves_every_link() {
    let front = ClaimedPort::any();
    let address = front.address;
    let keys = format!(
        "[cluster]\nfront = {{ host = '127.0.0.1', ports.tcp = {} }}\n",
        address.port()
    );
    let site = Site::start_with(3, Way::Tcp, program("BIPLANE_BINARY"), &keys);
    let leader = site.nodes.address(site.leader());
    let _proxy = Proxy::start(address.port(), leader.port());
    let client =
        IggyClient::from_connection_string(&format!("iggy://iggy:iggy@{address}")).unwrap();
    client.connect().await.unwrap();
    create_topic(&client, 1).await;
    client
        .send_messages(
            &id("s"),
            &id("t"),
            &Partitioning::balanced(),
            &mut [message(1)],
        )
        .await
        .unwrap();
    assert_eq!(stored(&client, 0).await, [1]);
}
