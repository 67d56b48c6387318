//! The durability of a new topic, and that an existing topic keeps its own.

use biplane_metadata_plane::options::{ACCEPT_LOSS_ON_CRASH, Durability};
use biplane_metadata_plane::preflight::{self, Caller, Refusal, Supplied};
use biplane_metadata_plane::snapshot::{TableImage, decode_snapshot, encode_snapshot};
use biplane_metadata_plane::state::MetadataState;
use biplane_metadata_plane::{BootOptions, Limits};
use biplane_wire::{ClientId, ErrorCode, Op, Operation};

use Durability::{Persisted, Replicated};

use crate::support::bodies::{cat, create_topic, name, option, text_option};
use crate::support::cluster::{Client, Cluster};
use crate::support::fresh;

fn options(replicated_by_default: bool) -> BootOptions {
    let mut options = BootOptions::default();
    options.replicated_by_default = replicated_by_default;
    options
}

/// Starts one node, and creates a topic for each block of options.
fn node_with_topics(replicated_by_default: bool, blocks: &[Vec<u8>]) -> Cluster {
    let mut cluster = Cluster::down(1, Limits::default(), options(replicated_by_default));
    cluster.start(0);
    cluster.await_primary();
    let mut client = Client::login(&mut cluster, 0, 7);
    let request = client.request(Operation::CreateStream, name("s"));
    cluster.commit(0, &request);
    for (index, block) in blocks.iter().enumerate() {
        let body = create_topic(0, 1, &format!("t{index}"), block);
        let request = client.request(Operation::CreateTopic, body);
        assert_eq!(cluster.commit(0, &request), 0);
    }
    cluster
}

fn durabilities(state: &MetadataState) -> Vec<Durability> {
    let topics = state.streams().by_id()[&0].topics().values();
    topics.map(|topic| topic.settings().durability).collect()
}

#[test]
fn a_new_topic_is_persisted_unless_it_or_its_host_opts_out() {
    let replicated = text_option("durability", "replicated");
    let persisted = text_option("durability", "persisted");
    let accepts = option(ACCEPT_LOSS_ON_CRASH, 3, &[1]);
    // The options, the result by default, and the result on a host that opts out.
    let cases = [
        (Vec::new(), Persisted, Replicated),
        (replicated.clone(), Persisted, Replicated),
        (persisted.clone(), Persisted, Persisted),
        (accepts.clone(), Replicated, Replicated),
        (
            text_option(ACCEPT_LOSS_ON_CRASH, "true"),
            Replicated,
            Replicated,
        ),
        (
            text_option(ACCEPT_LOSS_ON_CRASH, "false"),
            Persisted,
            Replicated,
        ),
        (cat(&[&replicated, &accepts]), Replicated, Replicated),
        (cat(&[&persisted, &accepts]), Persisted, Persisted),
    ];
    let blocks = cases.clone().map(|case| case.0);
    let by_default = node_with_topics(false, &blocks);
    let state = by_default.plane(0).state();
    assert_eq!(durabilities(state), cases.clone().map(|case| case.1));
    let first = state.streams().topic_by_id(0, 0).expect("there");
    assert_eq!(first.settings().consumer_offset_durability, Replicated);
    let opted_out = node_with_topics(true, &blocks);
    assert_eq!(
        durabilities(opted_out.plane(0).state()),
        cases.map(|case| case.2)
    );
}

#[test]
fn an_opt_out_that_is_no_boolean_is_refused() {
    let caller = Caller {
        user_id: Some(0),
        client: ClientId(1),
        tokens_max: 1,
    };
    for block in [
        text_option(ACCEPT_LOSS_ON_CRASH, "yes"),
        option(ACCEPT_LOSS_ON_CRASH, 3, &[2]),
    ] {
        let body = create_topic(0, 1, "t", &block);
        let checked = preflight::rewrite(
            &fresh(),
            &caller,
            Operation::CreateTopic,
            &body,
            Supplied::Nothing,
        );
        assert_eq!(checked, Err(Refusal::Status(ErrorCode::InvalidOptionValue)));
    }
}

#[test]
fn a_snapshot_keeps_the_durability_and_the_opt_out() {
    let cluster = node_with_topics(
        false,
        &[Vec::new(), text_option(ACCEPT_LOSS_ON_CRASH, "true")],
    );
    let bytes = encode_snapshot(1, Op(4), cluster.plane(0).state(), &TableImage::default());
    let state = decode_snapshot(&bytes).expect("decodes").state;
    assert_eq!(durabilities(&state), [Persisted, Replicated]);
    let topic = state.streams().topic_by_id(0, 1).expect("there");
    let stored = &topic.options.entries()[ACCEPT_LOSS_ON_CRASH];
    assert_eq!(
        (stored.kind.0, &stored.value[..], stored.explicit),
        (3, &[1][..], true)
    );
}

/// A host that opts out writes the same prepares as Apache Iggy and release 0.7.0, which `captured`
/// and `vectors` check.
#[test]
fn replaying_an_old_journal_leaves_its_topics_replicated() {
    let blocks = [Vec::new(), text_option("durability", "replicated")];
    let mut cluster = node_with_topics(true, &blocks);
    cluster.nodes[0].options = options(false);
    cluster.restart(0);
    cluster.await_primary();
    let mut client = Client::login(&mut cluster, 0, 8);
    let request = client.request(Operation::CreateTopic, create_topic(0, 1, "new", &[]));
    assert_eq!(cluster.commit(0, &request), 0);
    assert_eq!(
        durabilities(cluster.plane(0).state()),
        [Replicated, Replicated, Persisted]
    );
}
