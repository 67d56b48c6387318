//! A user gets what the flags name and no more, and the official SDK works with that.

use futures::StreamExt as _;
use iggy::prelude::{IggyMessage, Partitioning};

use super::site::{Site, assert_fails, printed};
use crate::support::deployment::LIMIT;
use crate::support::relay::forward;
use crate::support::sdk;

#[test]
fn a_producer_sees_its_own_topic_and_reads_nothing() {
    let site = Site::start(1);
    site.produce("shop orders --create", "a\n");
    site.produce("shop salaries --create", "b\nc\n");
    site.run("consume shop salaries --group payroll");
    let token = site.run("user create checkout --produce shop/orders --with-token");
    let token = token.trim();
    for words in [
        "consume shop salaries",
        "consume shop orders",
        "group delete shop salaries payroll --yes",
    ] {
        assert_fails(
            site.output(&format!("{words} --token={token}")),
            1,
            "no right",
        );
    }
    let get = |path: &str| {
        let target = format!("/streams/shop{path}");
        site.cluster.get(0, &target, Some(token)).unwrap()
    };
    let stream = get("").json();
    assert_eq!(stream["topics_count"], 1);
    assert_eq!(stream["messages_count"], 1);
    assert!(!stream.to_string().contains("salaries"), "{stream}");
    assert_eq!(get("/topics/orders").json()["partitions_count"], 1);
    for path in [
        "/topics",
        "/topics/salaries",
        "/topics/orders/consumer-groups",
    ] {
        assert_eq!(get(path).status, 403, "{path}");
    }

    let user = site.json("user revoke checkout --produce shop/orders");
    assert!(!user["permissions"].to_string().contains("true"), "{user}");
    for path in ["", "/topics/orders"] {
        assert_eq!(get(path).status, 403, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exact_rights_serve_the_producer_and_the_group_of_an_sdk() {
    let site = Site::start(1);
    site.run("topic create s t --partitions 3");
    let log_in = async |name: &str, rights: &str| {
        let password = site.run(&format!("user create {name} {rights}"));
        let client = sdk::connect_as(site.cluster.address(0), name, password.trim());
        client.await.unwrap()
    };
    for (name, rights) in [("narrow", "--produce s/t --exact"), ("wide", "--produce s")] {
        let client = log_in(name, rights).await;
        let by_key = Partitioning::messages_key_str("key").unwrap();
        let producer = client
            .producer("s", "t")
            .unwrap()
            .partitioning(by_key)
            .build();
        producer.init().await.unwrap();
        let message: IggyMessage = name.parse().unwrap();
        producer.send_one(message).await.unwrap();
        sdk::end(&client).await;
    }
    let client = log_in("worker", "--consume s/t").await;
    let mut consumer = client.consumer_group("g", "s", "t").unwrap().build();
    consumer.init().await.unwrap();
    let first = tokio::time::timeout(LIMIT, consumer.next()).await.unwrap();
    assert_eq!(first.unwrap().unwrap().message.payload, "narrow");
    consumer.shutdown().await.unwrap();
    sdk::end(&client).await;
}

#[test]
fn the_commands_name_an_older_node_and_the_right_that_it_needed() {
    let site = Site::start(1);
    site.run("topic create s t");
    let created = site.output("user create app --produce s/t --json");
    assert!(created.stderr.is_empty(), "{created:?}");

    let node = site.cluster.ports(0).http.address;
    let unknown = ("narrow_lookups".to_owned(), "something_else".to_owned());
    let older = forward(move || node, vec![unknown]);
    let granted = site.output(&format!("user grant app --consume s/t --address {older}"));
    assert_fails(granted.clone(), 0, "cannot look stream");
    assert!(!printed(granted).contains("read_stream"));

    // Now the user is as 0.3.0 made it.
    site.run("user grant app --consume s");
    let revoked = site.output("user revoke app --produce s/t");
    assert_fails(revoked, 0, "can still read every topic");
    assert!(!site.run("user revoke app --consume s/t").contains("read_"));
}
