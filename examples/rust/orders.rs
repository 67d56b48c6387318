//! Sends ten orders, each stored once even across a failover, and reads them in a consumer group.
//!
//! It uses the official client of protocol 0.12: the crates `iggy`, `futures` and `tokio`. Its
//! argument is the TCP address of any node; the default is that of `biplane dev`.

use std::error::Error;

use futures::StreamExt as _;
use iggy::prelude::*;

const STREAM: &str = "biplane-example";
const TOPIC: &str = "rust-orders";
const ORDERS: usize = 10;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let address = std::env::args().nth(1);
    run(address.as_deref().unwrap_or("127.0.0.1:8090")).await
}

pub async fn run(address: &str) -> Result<(), Box<dyn Error>> {
    let client = IggyClient::from_connection_string(&format!("iggy+tcp://iggy:iggy@{address}"))?;
    client.connect().await?;

    // This creates the stream and the topic if they are missing.
    let producer = client.producer(STREAM, TOPIC)?.idempotent().build();
    producer.init().await?;
    for number in 1..=ORDERS {
        let payload = format!("order {number}").into();
        let message = IggyMessage::builder().payload(payload).build()?;
        producer.send_one(message).await?;
    }

    let mut consumer = client.consumer_group("billing", STREAM, TOPIC)?.build();
    consumer.init().await?;
    for _ in 0..ORDERS {
        let received = consumer.next().await.ok_or("the consumer has ended")??;
        let text = String::from_utf8_lossy(&received.message.payload);
        println!("offset {}: {text}", received.message.header.offset);
        // The next run goes on behind this message.
        consumer.commit(received.checkpoint()).await?;
    }
    // A member that does not leave keeps its partitions for half a minute.
    consumer.shutdown().await?;
    client.shutdown().await?;
    Ok(())
}
