//! A folder of the previous release converts under idempotent producers and a consumer group.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use iggy::prelude::*;

use crate::site::{Site, Way, program};
use crate::{PASSWORD, USER, create_topic, message, number, stored, wait_until};

const PARTITIONS: u32 = 1_000;
/// Each of these has a producer that never pauses, and so meets its conversion.
const BUSY: [u32; 4] = [0, 333, 666, 999];

/// Returns the acknowledged numbers, and the longest send.
async fn produce(
    client: IggyClient,
    partition: u32,
    over: Arc<AtomicBool>,
) -> (Vec<u64>, Duration) {
    let producer = client.producer("s", "t").unwrap().idempotent();
    let producer = producer
        .partitioning(Partitioning::partition_id(partition))
        .build();
    producer.init().await.unwrap();
    let (mut sent, mut longest) = (Vec::new(), Duration::ZERO);
    while !over.load(Ordering::Relaxed) {
        let (next, began) = (
            (u64::from(partition + 1) << 32) + sent.len() as u64,
            Instant::now(),
        );
        producer.send_one(message(next)).await.unwrap();
        longest = longest.max(began.elapsed());
        sent.push(next);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    (sent, longest)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an older release: scripts/sdk-0.12 --long"]
async fn an_old_folder_converts_under_idempotent_producers() {
    for nodes in [1, 3] {
        let keys = "[partition]\ndefault_durability = 'replicated'\n";
        let mut site = Site::start_with(nodes, Way::Tcp, program("BIPLANE_TEST_OLD_PROGRAM"), keys);
        let client = site.client().await;
        create_topic(&client, PARTITIONS).await;
        for partition in 0..PARTITIONS {
            let producer = client.producer("s", "t").unwrap();
            let producer = producer
                .partitioning(Partitioning::partition_id(partition))
                .build();
            producer.init().await.unwrap();
            producer.send_one(message(partition.into())).await.unwrap();
        }
        drop(client);
        site.nodes.stop_all();
        (0..nodes).for_each(|node| site.nodes.install(node, &program("BIPLANE_BINARY")));
        site.nodes.start_all();
        site.wait_ready();
        site.nodes.renew_token(0);
        wait_until("level 6", || {
            site.nodes
                .report(0)
                .is_ok_and(|it| it["conversion"]["refusal"].is_null())
        });

        let (over, consumed) = (Arc::default(), Arc::<Mutex<BTreeSet<u64>>>::default());
        let (reader, read) = (site.client().await, Arc::clone(&consumed));
        let consumer = tokio::spawn(async move {
            let mut consumer = reader.consumer_group("g", "s", "t").unwrap().build();
            consumer.init().await.unwrap();
            while let Some(received) = consumer.next().await {
                let received = received.unwrap();
                read.lock()
                    .unwrap()
                    .insert(number(&received.message.payload));
                consumer.commit(received.checkpoint()).await.unwrap();
            }
        });
        let mut producers = Vec::new();
        for partition in BUSY {
            let client = site.client().await;
            producers.push(tokio::spawn(produce(client, partition, Arc::clone(&over))));
        }
        let mut alter = Command::new(program("BIPLANE_BINARY"));
        alter.args("topic alter s t --durability persisted --yes --address".split(' '));
        alter.arg(site.nodes.ports(0).http.address.to_string());
        alter.envs([("BIPLANE_USERNAME", USER), ("BIPLANE_PASSWORD", PASSWORD)]);
        let began = Instant::now();
        let output = alter.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let took = began.elapsed();
        over.store(true, Ordering::Relaxed);
        let (mut sent, mut longest) = (Vec::new(), Duration::ZERO);
        for producer in producers {
            let (numbers, pause) = producer.await.unwrap();
            longest = longest.max(pause);
            sent.push(numbers);
        }
        let count = sent.iter().map(Vec::len).sum::<usize>();
        println!("{nodes} nodes: converted in {took:.1?}; {count} sends, longest {longest:.1?}");
        wait_until("the group to read all", || {
            assert!(!consumer.is_finished(), "the consumer has failed");
            consumed.lock().unwrap().len() == count + PARTITIONS as usize
        });
        consumer.abort();

        site.nodes.kill_all();
        site.nodes.start_all();
        site.wait_ready();
        let client = site.client().await;
        for (partition, sent) in BUSY.into_iter().zip(sent) {
            let expected = [vec![partition.into()], sent].concat();
            assert_eq!(stored(&client, partition).await, expected);
        }
    }
}
