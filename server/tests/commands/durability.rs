//! A new topic is `persisted` however it is created, unless it or its cluster opts out.

use biplane_wire::request::CreateTopic;
use biplane_wire::{
    ClientCode, Codec as _, Identifier, Name, Operation, Options, TlvBuilder, TlvKind,
};
use iggy::prelude::{Durability, TopicClient as _, TopicCreateOptions};
use serde_json::{Value, json};

use super::site::{Site, assert_fails, printed};
use crate::support::deployment::{Deployment, Setup};
use crate::support::raw_client::RawClient;
use crate::support::raw_client::v12::DetachedSession;
use crate::support::sdk::{connect, named};

const OPT_OUT: &str = "accept_loss_on_crash";
const KEY: &str = "IGGY_PARTITION_DEFAULT_DURABILITY";
const PERSISTED: &str = "persisted";
const REPLICATED: &str = "replicated";

#[track_caller]
fn assert_durability(site: &Site, expected: &str, topics: &str) {
    for topic in topics.split(' ') {
        let record = site.rest(&format!("GET /streams/s/topics/{topic}"), Value::Null);
        assert_eq!(
            record["options"]["durability"]["value"], expected,
            "{record}"
        );
    }
}

fn post(site: &Site, name: &str, options: Value) -> Value {
    let topic = json!({ "name": name, "partitions_count": 1, "options": options });
    site.rest("POST /streams/s/topics", topic)
}

fn connect_v12(site: &Site) -> RawClient {
    let address = site.cluster.address(0);
    let session = DetachedSession::log_in(address, &[site.token()]).unwrap();
    session.bind(address).unwrap()
}

/// Creates topics named `http`, `sdk` and `v12` plus `suffix`, with `durability=replicated` as the
/// SDKs send it. Returns once each reply has shown `expected`.
async fn create_by_protocols(site: &Site, suffix: &str, opts_out: bool, expected: &str) {
    let mut sent = vec![("durability", REPLICATED)];
    sent.extend(opts_out.then_some((OPT_OUT, "true")));

    let reply = post(
        site,
        &format!("http{suffix}"),
        sent.iter().copied().collect(),
    );
    assert_eq!(reply["options"]["durability"]["value"], expected);

    let client = connect(site.cluster.address(0)).await.unwrap();
    let mut options = TopicCreateOptions::default();
    assert_eq!(options.durability, Durability::Replicated);
    options
        .raw
        .extend(opts_out.then(|| (OPT_OUT.to_owned(), "true".to_owned())));
    let (stream, name) = (named("s"), format!("sdk{suffix}"));
    let reply = client.create_topic(&stream, &name, &options).await.unwrap();
    let reply = serde_json::to_value(reply).unwrap();
    assert_eq!(reply["options"]["durability"]["value"], expected, "{reply}");

    let mut options = TlvBuilder::new();
    for (key, value) in sent {
        options.option(key, TlvKind::STRING, value.as_bytes());
    }
    let name = format!("v12{suffix}");
    let creation = CreateTopic {
        stream: Identifier::named("s").unwrap(),
        partitions: 1,
        name: Name::new(&name).unwrap(),
        options: Options::parse(options.bytes()).unwrap(),
    };
    let mut raw = connect_v12(site);
    raw.write_next(Operation::CreateTopic, &creation.encode())
        .unwrap();
    assert_durability(site, expected, &format!("http{suffix} sdk{suffix} {name}"));
}

/// Creates the topics `created`, `produced` and `applied` without naming a durability.
fn create_by_commands(site: &Site) {
    site.run("topic create s created");
    site.produce("s produced --create", "1\n");
    printed(site.apply("[streams.s.topics.applied]", ""));
}

/// Creates the topics `flag`, `option`, `accepts` and `file`, each with an opt-out.
fn opt_out_by_commands(site: &Site) {
    site.run("topic create s flag --durability replicated");
    site.run("topic create s option --option durability=Replicated");
    site.run(&format!("topic create s accepts --option {OPT_OUT}=true"));
    printed(site.apply("[streams.s.topics.file]\ndurability = \"replicated\"", ""));
    assert_durability(site, REPLICATED, "flag option accepts file");
}

#[track_caller]
fn assert_described_default(site: &Site, expected: &str) {
    let catalog = site.rest("GET /options/topic", Value::Null);
    let mut options = catalog.as_array().unwrap().iter();
    let durability = options.find(|it| it["key"] == "durability").unwrap();
    assert_eq!(
        durability["default_value"],
        json!(expected.as_bytes()),
        "{durability}"
    );
    // The default follows its length, which distinguishes it from a word in a description.
    let default = [&(expected.len() as u32).to_le_bytes(), expected.as_bytes()].concat();
    let v11 = RawClient::login(site.cluster.address(0)).unwrap();
    for mut raw in [v11, connect_v12(site)] {
        let reply = raw.read(ClientCode::DescribeOptions, &[1]).unwrap();
        let count = |part: &[u8]| reply.windows(part.len()).filter(|it| *it == part).count();
        // The offsets' default is always `replicated`.
        assert_eq!(count(&default), 1 + usize::from(expected == REPLICATED));
    }
}

fn restart_with_default(site: &mut Site, durability: &str) {
    site.cluster.stop_all();
    site.cluster.set_all(KEY, durability);
    site.cluster.start_all();
    site.cluster.wait_all_ready();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_topic_is_persisted_unless_it_opts_out() {
    let site = Site::start(1);
    create_by_commands(&site);
    post(&site, "bare", json!({}));
    post(
        &site,
        "both",
        json!({ "durability": PERSISTED, OPT_OUT: true }),
    );
    assert_durability(&site, PERSISTED, "created produced applied bare both");
    create_by_protocols(&site, "", false, PERSISTED).await;
    assert_described_default(&site, PERSISTED);
    assert!(!site.run("topic describe s sdk").contains(REPLICATED));

    opt_out_by_commands(&site);
    create_by_protocols(&site, "-out", true, REPLICATED).await;
    let described = site.run("topic describe s flag");
    assert!(
        described.contains(REPLICATED) && described.contains(OPT_OUT),
        "{described}"
    );
    let refused = site.output(&format!("topic create s bad --option {OPT_OUT}=yes"));
    assert_fails(refused, 1, "true or false");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: scripts/test-thorough"]
async fn a_cluster_can_opt_out_and_its_topics_keep_their_durability() {
    let mut cluster = Deployment::new(Setup::new(1));
    cluster.set_all(KEY, REPLICATED);
    let mut site = Site::of(cluster);
    create_by_commands(&site);
    create_by_protocols(&site, "", false, REPLICATED).await;
    assert_described_default(&site, REPLICATED);
    site.run("topic create s chosen --durability persisted");
    site.run("topic create s fast --durability replicated");

    restart_with_default(&mut site, PERSISTED);
    assert_durability(&site, REPLICATED, "created produced applied http sdk v12");
    assert_durability(&site, PERSISTED, "chosen");
    let exported = site.run("export");
    for file in [
        &exported,
        "[streams.s.topics.applied]\n[streams.s.topics.chosen]",
    ] {
        assert_eq!(site.plan(file)["changes"], json!([]));
    }
    site.run("stream delete s --yes");
    printed(site.apply(&exported, ""));
    assert_durability(&site, REPLICATED, "fast");
    assert_durability(&site, PERSISTED, "created http chosen");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_copy_is_replicated_only_if_its_source_has_opted_out() {
    let mut cluster = Deployment::new(Setup::new(1));
    cluster.set_all(KEY, REPLICATED);
    let mut site = Site::of(cluster);
    site.run("topic create s chosen --durability replicated");
    post(&site, "old", json!({ "durability": REPLICATED }));
    restart_with_default(&mut site, PERSISTED);
    site.run("topic create s existing");
    for topics in ["chosen s of-chosen", "old s of-old", "chosen s existing"] {
        let output = site.output(&format!("topic copy s {topics}"));
        assert!(!String::from_utf8_lossy(&output.stderr).contains("differs"));
        printed(output);
    }
    assert_durability(&site, REPLICATED, "of-chosen");
    assert_durability(&site, PERSISTED, "of-old existing");
}
