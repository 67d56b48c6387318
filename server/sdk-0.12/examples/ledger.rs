//! The application of protocol 0.12 in `scripts/resize`: a producer and a member of a consumer
//! group, which say what they have done. `server/tests/resize/applications.rs` reads that.
//!
//! Its arguments are the TCP address, and the size of a message. It ends with its standard input.

use std::error::Error;
use std::time::Duration;

use futures::StreamExt as _;
use iggy::prelude::*;

/// With a round trip for each message, it could not keep up with two producers.
const COMMIT_EVERY: u64 = 8;

async fn connect(address: &str) -> Result<IggyClient, IggyError> {
    let client = IggyClient::from_connection_string(&format!("iggy+tcp://iggy:iggy@{address}"))?;
    client.connect().await?;
    Ok(client)
}

async fn produce(client: IggyClient, size: usize) -> Result<(), Box<dyn Error>> {
    let producer = client.producer("s", "t")?.idempotent().build();
    producer.init().await?;
    for number in (1_u64..).step_by(2) {
        let payload = format!("{number:<size$}").into();
        let message = IggyMessage::builder().payload(payload).build()?;
        match producer.send_one(message).await {
            Ok(reply) => match reply.confirmations.first() {
                Some(at) => println!("sent {number} {} {}", at.partition_id, at.base_offset),
                None => println!("sent {number}"),
            },
            Err(IggyError::ProducerSendFailed { cause, .. }) => {
                eprintln!("0.12, send {number}: {cause}");
            }
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

async fn consume(client: IggyClient) -> Result<(), Box<dyn Error>> {
    let mut consumer = client.consumer_group("new", "s", "t")?.build();
    consumer.init().await?;
    while let Some(received) = consumer.next().await {
        match received {
            Ok(received) => {
                let number = str::from_utf8(&received.message.payload)?.trim_end();
                let offset = received.message.header.offset;
                println!("read {number} {} {offset}", received.partition_id);
                // A commit that fails only repeats messages.
                if offset.is_multiple_of(COMMIT_EVERY) {
                    let _ = consumer.commit(received.checkpoint()).await;
                }
            }
            Err(error) => eprintln!("0.12, read: {error}"),
        }
    }
    Err("the consumer has ended".into())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [address, size] = &arguments[..] else {
        return Err("usage: ledger ADDRESS SIZE".into());
    };
    std::thread::spawn(|| {
        let _ = std::io::stdin().read_line(&mut String::new());
        std::process::exit(0);
    });
    let producing = produce(connect(address).await?, size.parse()?);
    tokio::try_join!(producing, consume(connect(address).await?))?;
    Ok(())
}
