//! The offsets of a group that is managed elsewhere, as a Kafka gateway would keep them.

use iggy::prelude::*;
use rustix::process::Signal;

use crate::site::{Site, Way};
use crate::{create_topic, id};

fn external() -> Consumer {
    Consumer::external_group(id("g"))
}

async fn store(client: &IggyClient, offset: u64) -> Result<(), IggyError> {
    client
        .store_consumer_offset(&external(), &id("s"), &id("t"), Some(1), offset)
        .await
}

async fn stored(client: &IggyClient, consumer: &Consumer) -> Option<u64> {
    let found = client
        .get_consumer_offset(consumer, &id("s"), &id("t"), Some(1))
        .await;
    found.unwrap().map(|offset| offset.stored_offset)
}

#[tokio::test(flavor = "multi_thread")]
async fn external_offsets_need_no_member_and_no_message() {
    for (nodes, way) in [(3, Way::Tcp), (1, Way::Http)] {
        let mut site = Site::start(nodes, way);
        let client = site.client().await;
        let (stream, topic) = (&id("s"), &id("t"));
        create_topic(&client, 2).await;
        assert!(store(&client, 1).await.is_err());
        client
            .create_consumer_group(stream, topic, "g")
            .await
            .unwrap();
        assert_eq!(stored(&client, &external()).await, None);
        for offset in [0, u64::MAX, 41] {
            store(&client, offset).await.unwrap();
            assert_eq!(stored(&client, &external()).await, Some(offset));
        }
        assert_eq!(stored(&client, &Consumer::group(id("g"))).await, None);
        let next = PollingStrategy::next();
        let polled = client
            .poll_messages(stream, topic, 1, &external(), &next, PollOptions::default())
            .await;
        assert!(polled.is_err());

        for node in 0..nodes {
            site.end(node, Signal::KILL);
            site.nodes.start(node);
            site.wait_ready();
        }
        let client = site.client().await;
        assert_eq!(stored(&client, &external()).await, Some(41));
        client
            .delete_consumer_offset(&external(), stream, topic, Some(1))
            .await
            .unwrap();
        assert_eq!(stored(&client, &external()).await, None);

        store(&client, 42).await.unwrap();
        client
            .delete_consumer_group(stream, topic, &id("g"))
            .await
            .unwrap();
        client
            .create_consumer_group(stream, topic, "g")
            .await
            .unwrap();
        assert_eq!(stored(&client, &external()).await, None);
    }
}
