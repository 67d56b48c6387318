//! Valid bodies of protocol 0.12, each behind the byte that tells the fuzz target its type.

use biplane_wire::request::{ClientVersion, PollMessages};
use biplane_wire::v12::*;
use biplane_wire::*;

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let name = |text| Name::new(text).unwrap();
    let (stream, topic) = (Identifier::Numeric(5), Identifier::Named(name("logs")));
    let strategy = PollingStrategy {
        kind: PollingKind::Offset,
        value: 100,
    };
    let consumer = Consumer {
        kind: ConsumerKind::Group,
        id: topic,
    };
    let partition = OptionalPartition(Some(7));
    let poll = PollMessages {
        consumer,
        stream,
        topic,
        partition,
        strategy,
        count: 10,
        auto_commit: true,
    };
    let (limits, context) = (
        ReadLimits::new(1_000_000, 2, 1 << 20, 11_000_000),
        Context::new(9, 8, 42),
    );
    let targets = [3, 1].map(|it| FetchTarget::new(it, strategy, 4096, 9, 8));
    let version = ClientVersion {
        protocol: VERSION,
        sdk_name: name("sdk"),
        sdk_version: name("1"),
    };
    let mut options = TlvBuilder::new();
    let options = Options::parse(options.option("name", TlvKind::STRING, b"new").bytes()).unwrap();
    let mut batch = BatchBuilder::new();
    batch.push(1, 1, b"payload", &[]).unwrap();
    let mut batch = batch.finish().unwrap();
    let entries = vec![
        FetchEntry::new(1, 89, 0, 0, context, 0, 0),
        FetchEntry::new(3, 0, 6, 1, context, 1, batch.len() as u32),
    ];
    let fetched = [Counted(entries).encode(), batch.clone()].concat();
    Producer::new(42 << 20, 1, 5).put(&mut batch).unwrap();
    let bodies = [
        BindSession::new(version, ClientId(7), 3, 4, Secret::new(&[9; 32])).encode(),
        UpdateResource::new(
            Resource::Topic(stream, topic),
            vec![name("max_topic_size")],
            options,
        )
        .encode(),
        GetRoute::new(stream, topic, 7).encode(),
        Route::new(9, 42, 3, 8, 1).encode(),
        PollHead::new(7, 6, 1, context).encode(),
        DeferredPoll::new(poll, limits).encode(),
        Fetch::new(poll, limits, targets.into()).encode(),
        fetched,
        batch,
    ];
    (0..)
        .zip(bodies)
        .map(|(kind, body)| [vec![kind], body].concat())
        .collect()
}
