//! Every call of the client, on each transport, with one node and with three.

use std::time::Duration;

use iggy::prelude::*;

use crate::site::{Site, Way};
use crate::{create_topic, id, message, number, stored};

#[track_caller]
fn refused<T: std::fmt::Debug>(result: Result<T, IggyError>, code: u32) {
    match result.unwrap_err() {
        IggyError::HttpResponseError(_, body) | IggyError::ResourceNotFound(body) => {
            assert!(body.contains(&format!("\"id\":{code},")), "{body}");
        }
        error => assert_eq!(error.as_code(), code, "{error}"),
    }
}

async fn system(client: &IggyClient, nodes: usize, way: Way) {
    client.ping().await.unwrap();
    assert_eq!(client.get_stats().await.unwrap().partitions_count, 2);
    let roster = client.get_cluster_metadata().await.unwrap().nodes;
    assert!(
        roster
            .iter()
            .map(|it| usize::from(it.replica_id))
            .eq(0..nodes)
    );
    let clients = client.get_clients().await.unwrap();
    if way != Way::Http {
        let me = client.get_me().await.unwrap().client_id;
        assert!(clients.iter().any(|it| it.client_id == me));
        assert!(client.get_client(me).await.unwrap().is_some());
    }
    for (scope, updatable) in [
        (OptionsScope::Topic, 5),
        (OptionsScope::Stream, 1),
        (OptionsScope::User, 2),
    ] {
        let options = client.describe_options(scope).await.unwrap();
        assert_eq!(options.iter().filter(|it| it.updatable).count(), updatable);
    }
    let archive = client.snapshot(SnapshotCompression::Stored, vec![SystemSnapshotType::Test]);
    assert!(archive.await.unwrap().0.starts_with(b"PK"));
    let changes = MetadataChangesQuery::default();
    refused(client.get_metadata_changes(&changes).await, 5);
}

async fn topology(client: &IggyClient, nodes: usize) {
    let (shop, orders) = (&id("shop"), &id("orders"));
    client
        .create_stream("old", &Default::default())
        .await
        .unwrap();
    refused(client.create_stream("old", &Default::default()).await, 1012);
    let renamed = StreamUpdateOptions {
        name: Some("shop".into()),
        ..Default::default()
    };
    client.update_stream(&id("old"), &renamed).await.unwrap();
    assert_eq!(client.get_streams().await.unwrap().len(), 2);
    let with = |factor, policy| TopicCreateOptions {
        replication_factor: Some(factor),
        partition_resize_policy: Some(policy),
        ..Default::default()
    };
    let (all, mutable) = (nodes as u32, PartitionResizePolicy::Mutable);
    refused(
        client
            .create_topic(shop, "orders", &with(all + 1, mutable))
            .await,
        2018,
    );
    let fixed = with(all, PartitionResizePolicy::Fixed);
    client.create_topic(shop, "fixed", &fixed).await.unwrap();
    refused(client.create_partitions(shop, &id("fixed"), 1).await, 2023);
    client.delete_topic(shop, &id("fixed")).await.unwrap();
    let created = client
        .create_topic(shop, "orders", &with(1, mutable))
        .await
        .unwrap();
    assert_eq!(created.partitions[0].members.len(), nodes);
    assert_ne!(created.partitions[0].context.incarnation, 0);

    let hour = IggyExpiry::ExpireDuration(Duration::from_secs(3600).into());
    let set = TopicUpdateOptions {
        message_expiry: Some(hour),
        ..Default::default()
    };
    let reset = TopicUpdateOptions {
        raw_reset: ["message_expiry".into()].into(),
        ..Default::default()
    };
    for (patch, expiry) in [(&set, hour), (&reset, IggyExpiry::NeverExpire)] {
        client.update_topic(shop, orders, patch).await.unwrap();
        let topics = client.get_topics(shop).await.unwrap();
        assert_eq!(
            (
                topics[0].name.as_str(),
                topics[0].resolved_options().message_expiry
            ),
            ("orders", expiry)
        );
    }
    refused(client.update_topic(shop, &id("none"), &set).await, 2010);

    client.create_partitions(shop, orders, 3).await.unwrap();
    client.delete_partitions(shop, orders, 1).await.unwrap();
    client.delete_segments(shop, orders, 0, 1).await.unwrap();
    assert_eq!(
        client.get_stream(shop).await.unwrap().unwrap().topics[0].partitions_count,
        3
    );
    client
        .create_consumer_group(shop, orders, "g")
        .await
        .unwrap();
    assert_eq!(
        client
            .get_consumer_groups(shop, orders)
            .await
            .unwrap()
            .len(),
        1
    );
    client
        .delete_consumer_group(shop, orders, &id("g"))
        .await
        .unwrap();
    client.delete_topic(shop, orders).await.unwrap();
    assert!(client.get_topic(shop, orders).await.unwrap().is_none());
    client.delete_stream(shop).await.unwrap();
}

async fn messages(client: &IggyClient) {
    let (s, t, consumer) = (&id("s"), &id("t"), &Consumer::new(id("reader")));
    let send = async |partition, numbers: std::ops::Range<u64>| {
        let mut batch: Vec<_> = numbers.map(message).collect();
        client
            .send_messages(s, t, &Partitioning::partition_id(partition), &mut batch)
            .await
    };
    let poll = async |strategy, options| {
        let polled = client
            .poll_messages(s, t, 0, consumer, &strategy, options)
            .await
            .unwrap();
        polled
            .messages
            .iter()
            .map(|it| number(&it.payload))
            .collect::<Vec<_>>()
    };
    let (all, next) = (PollOptions::default(), PollingStrategy::next());
    send(0, 0..5).await.unwrap();
    assert_eq!(send(0, 5..8).await.unwrap().confirmations[0].base_offset, 5);
    assert!(send(9, 0..1).await.is_err());

    // It waits for both sends, and holds up neither.
    let waiting = PollOptions {
        min_count: 2,
        max_wait: Duration::from_secs(30).into(),
        ..all
    };
    let later = async {
        for number in [8, 9] {
            tokio::time::sleep(Duration::from_millis(100)).await;
            send(0, number..number + 1).await.unwrap();
        }
    };
    assert_eq!(
        tokio::join!(poll(PollingStrategy::offset(8), waiting), later).0,
        [8, 9]
    );
    assert_eq!(stored(client, 0).await, Vec::from_iter(0..10));
    assert_eq!(
        poll(PollingStrategy::last(), PollOptions { count: 2, ..all }).await,
        [8, 9]
    );
    assert_eq!(
        poll(
            PollingStrategy::first(),
            PollOptions {
                max_bytes: 344,
                ..all
            }
        )
        .await,
        [0]
    );
    assert_eq!(
        poll(
            PollingStrategy::first(),
            PollOptions {
                max_bytes: 443,
                ..all
            }
        )
        .await,
        [0, 1, 2]
    );

    client
        .store_consumer_offset(consumer, s, t, Some(0), 3)
        .await
        .unwrap();
    let committing = PollOptions {
        count: 2,
        commit: CommitPolicy::OnRead,
        ..all
    };
    assert_eq!(
        [poll(next, committing).await, poll(next, committing).await],
        [[4, 5], [6, 7]]
    );
    refused(
        client
            .store_consumer_offset(consumer, s, t, Some(0), 99)
            .await,
        4100,
    );
    client
        .delete_consumer_offset(consumer, s, t, Some(0))
        .await
        .unwrap();
    assert_eq!(poll(next, committing).await, [0, 1]);
    assert!(
        client
            .get_consumer_offset(consumer, s, t, Some(1))
            .await
            .unwrap()
            .is_none()
    );

    // Larger than the default of a fetch, and than every window.
    let large = IggyMessage::builder()
        .payload(vec![7; 1_200_000].into())
        .build()
        .unwrap();
    client
        .send_messages(
            s,
            t,
            &Partitioning::partition_id(1),
            &mut [large, message(1)],
        )
        .await
        .unwrap();
    let mut reader = client
        .consumer("large", "s", "t")
        .unwrap()
        .partitions([1])
        .build();
    reader.init().await.unwrap();
    for length in [1_200_000, 1] {
        let received = futures::StreamExt::next(&mut reader)
            .await
            .unwrap()
            .unwrap();
        assert_eq!(received.message.payload.len(), length);
    }
    reader.shutdown().await.unwrap();
}

async fn users(site: &Site, client: &IggyClient) {
    let (bob, none) = (&id("bob"), Default::default());
    client
        .create_user("ann", "secret", UserStatus::Active, None, &none)
        .await
        .unwrap();
    let renamed = UserUpdateOptions {
        username: Some("bob".into()),
        ..Default::default()
    };
    client.update_user(&id("ann"), &renamed).await.unwrap();
    client
        .change_password(bob, "secret", "better")
        .await
        .unwrap();
    assert!(site.log_in(0, "bob", "secret").await.is_err());
    let guest = site.log_in(0, "bob", "better").await.unwrap();
    refused(
        guest
            .send_messages(
                &id("s"),
                &id("t"),
                &Partitioning::partition_id(0),
                &mut [message(0)],
            )
            .await,
        41,
    );
    client
        .update_permissions(bob, Some(Permissions::root()))
        .await
        .unwrap();
    assert!(
        client
            .get_user(bob)
            .await
            .unwrap()
            .unwrap()
            .permissions
            .is_some()
    );
    assert_eq!(guest.get_users().await.unwrap().len(), 2);
    let inactive = UserUpdateOptions {
        status: Some(UserStatus::Inactive),
        ..Default::default()
    };
    client.update_user(bob, &inactive).await.unwrap();
    assert!(guest.get_users().await.is_err());
    client.delete_user(bob).await.unwrap();

    let token = client
        .create_personal_access_token("key", IggyExpiry::NeverExpire)
        .await
        .unwrap();
    client.logout_user().await.unwrap();
    client
        .login_with_personal_access_token(&token.token)
        .await
        .unwrap();
    assert_eq!(client.get_personal_access_tokens().await.unwrap().len(), 1);
    client.delete_personal_access_token("key").await.unwrap();
}

macro_rules! over {
    ($($name:ident: $way:ident,)*) => {$(
        #[tokio::test(flavor = "multi_thread")]
        async fn $name() {
            for nodes in [1, 3] {
                let site = Site::start(nodes, Way::$way);
                let client = site.client().await;
                create_topic(&client, 2).await;
                system(&client, nodes, Way::$way).await;
                topology(&client, nodes).await;
                messages(&client).await;
                users(&site, &client).await;
            }
        }
    )*};
}

over! {
    tcp: Tcp,
    tls: Tls,
    websocket: WebSocket,
    quic: Quic,
    http: Http,
}
