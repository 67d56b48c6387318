//! The official client beside the commands of `biplane`, and the Rust example of the manual.

#[allow(dead_code, reason = "its `main`")]
#[path = "../../../../examples/rust/orders.rs"]
mod orders;

use std::process::{Command, Output};
use std::time::Duration;

use futures::StreamExt as _;

use crate::site::{Site, Way};
use crate::{PASSWORD, USER};

fn biplane(site: &Site, words: &str) -> Output {
    let node = site.nodes.len() - 1;
    let mut command = Command::new(site.nodes.binary(node));
    command
        .args(words.split(' '))
        .arg(format!("--address={}", site.nodes.ports(node).http.address));
    command.envs([("BIPLANE_USERNAME", USER), ("BIPLANE_PASSWORD", PASSWORD)]);
    command
        .env_remove("BIPLANE_TOKEN")
        .env_remove("BIPLANE_PROFILE");
    command.output().unwrap()
}

fn printed(site: &Site, words: &str) -> String {
    let output = biplane(site, words);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_resumes_where_a_seek_put_it() {
    let site = Site::start(3, Way::Tcp);
    orders::run(&site.nodes.address(0).to_string())
        .await
        .unwrap();
    let (stream, topic) = ("biplane-example", "rust-orders");
    assert_eq!(
        printed(&site, &format!("consume {stream} {topic} --from 9")),
        "order 10\n"
    );
    let rights = format!("user create app --produce {stream}/{topic} --consume {stream}");
    let password = printed(&site, &rights);
    let client = site.log_in(0, "app", password.trim()).await.unwrap();
    let producer = client.producer(stream, topic).unwrap().build();
    producer.init().await.unwrap();

    for (position, first) in [("4", 4), ("start", 0), ("end", 12), ("1h", 0)] {
        let seek = format!("group seek {stream} {topic} billing --to {position} --yes");
        printed(&site, &seek);
        producer.send_one(crate::message(0)).await.unwrap();
        let mut consumer = client
            .consumer_group("billing", stream, topic)
            .unwrap()
            .build();
        consumer.init().await.unwrap();
        let received = tokio::time::timeout(Duration::from_secs(120), consumer.next()).await;
        let received = received.unwrap().unwrap().unwrap();
        assert_eq!(received.message.header.offset, first, "{position}");
        let refused = biplane(&site, &seek);
        assert!(String::from_utf8_lossy(&refused.stderr).contains("has members"));
        consumer.commit(received.checkpoint()).await.unwrap();
        consumer.shutdown().await.unwrap();
    }
}
