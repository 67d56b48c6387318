//! Our decoders of 0.12 against the official ones, on valid bodies and on damaged ones.

use biplane_wire::v12::*;
use biplane_wire::{Batch, Codec, Verify};
use iggy_binary_protocol::requests::{messages, system};
use iggy_binary_protocol::responses::messages as replies;
use iggy_binary_protocol::{WireDecode, WireEncode, batch};
use proptest::prelude::*;
use proptest::sample::Index;

use crate::seeds;

/// What each side writes after it has read `body`.
fn both<'a, Ours: Codec<'a>, Theirs: WireDecode + WireEncode>(
    body: &'a [u8],
) -> [Option<Vec<u8>>; 2] {
    let theirs = Theirs::decode(body).ok().map(|it| it.0.to_bytes().to_vec());
    [Ours::decode(body).ok().map(|it| it.encode()), theirs]
}

fn read(kind: u8, body: &[u8]) -> [Option<Vec<u8>>; 2] {
    match kind {
        0 => both::<BindSession, system::bind_session::BindSessionRequest>(body),
        1 => both::<UpdateResource, system::update_resource::UpdateResourceRequest>(body),
        2 => both::<GetRoute, messages::get_partition_route::GetPartitionRouteRequest>(body),
        3 => both::<Route, replies::partition_route::PartitionRouteResponse>(body),
        4 => both::<PollHead, replies::poll_messages::PollMessagesResponseHeader>(body),
        5 => both::<DeferredPoll, messages::poll_messages::DeferredPollMessagesRequest>(body),
        6 => both::<Fetch, messages::fetch_messages::FetchMessagesRequest>(body),
        7 => {
            let theirs = replies::fetch_messages::FetchMessagesResponse::decode(body);
            let theirs = theirs.and_then(|it| it.to_bytes());
            [
                Fetched::decode(body).ok().map(|it| it.encode()),
                theirs.ok().map(Vec::from),
            ]
        }
        _ => {
            let mut plain = body.to_vec();
            let ours = Producer::take(&mut plain).is_ok()
                && Batch::decode(&plain, Verify::Checksums).is_ok();
            [ours, batch::decode_batch_slice(body).is_ok()].map(|it| it.then(|| body.to_vec()))
        }
    }
}

#[test]
fn both_sides_read_and_write_the_same_bytes() {
    for seed in seeds::seeds() {
        let body = Some(seed[1..].to_vec());
        assert_eq!(
            read(seed[0], &seed[1..]),
            [body.clone(), body],
            "type {}",
            seed[0]
        );
    }
}

fn run_seed() -> u64 {
    let asked = std::env::var("WIRE_TEST_SEED");
    let seed = asked.map_or(1, |text| text.parse().expect("WIRE_TEST_SEED is a number"));
    println!("reproduce with WIRE_TEST_SEED={seed}");
    seed
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 20_000,
        rng_seed: proptest::test_runner::RngSeed::Fixed(run_seed()),
        failure_persistence: None,
        ..Default::default()
    })]

    #[test]
    fn both_sides_agree_on_damaged_bodies(
        seed: Index,
        at: Index,
        byte in prop_oneof![0..6u8, any::<u8>()],
        is_cut: bool,
    ) {
        let mut body = seed.get(&seeds::seeds()).clone();
        let (kind, at) = (body.remove(0), at.index(body.len()));
        if is_cut {
body.truncate(at)
} else {
body[at] = byte
}
        let [ours, theirs] = read(kind, &body);
        // Ours also check the bounds of a waiting read, which Apache Iggy does after decoding.
        let is_stricter = matches!(kind, 5 | 6) && ours.is_none() && !is_cut;
        prop_assert!(ours == theirs || is_stricter, "type {kind}, byte {at}: {ours:?} {theirs:?}");
    }
}
