//! `biplane topic copy` leaves every message at the target once and in order, or refuses.

mod faults;
mod following;
mod iggy_answers;
mod kills;
mod limits;
mod positions;
mod refusals;
mod resumption;
mod scene;
mod sources;
mod times;

use serde_json::json;

use self::scene::{HOUR, assert_copied, copy, messages, pins, position, send, send_to_all};
use super::site::{Site, assert_fails, printed};

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_copy_keeps_messages_options_and_positions_and_continues_where_it_ended() {
    let site = Site::start(1);
    let options = "--retention 7d --max-size 10GB --durability persisted --segment-size 4MiB \
                   --option primaries=spread --option messages_required_to_save=7";
    site.run(&format!("topic create s t --partitions 3 {options}"));
    // The last partition stays empty, and the origins of the first need several batches.
    send(&site, "t", 0, 0..5, 2 * HOUR);
    send(&site, "t", 1, 100..140, 1);
    site.run("consume s t --group billing --count 1");
    site.run("group seek s t billing --to 3 --partition 0,1 --yes");
    let topic = "/streams/s/topics/t";
    let call = |line: String, body| assert!(site.call(0, site.token(), &line, &body).status < 300);
    call(
        format!("POST {topic}/consumer-groups"),
        json!({ "name": "7" }),
    );
    call(
        format!("POST {topic}/consumer-groups"),
        json!({ "name": "kafka" }),
    );
    for (id, kind) in [(json!(9), "consumer"), (json!("kafka"), "external_group")] {
        let offset =
            json!({ "consumer_id": id, "consumer_kind": kind, "partition_id": 1, "offset": 20 });
        call(format!("PUT {topic}/consumer-offsets"), offset);
    }

    let result = site.json("topic copy s t other u");
    assert_eq!(result["messages"], 45, "{result}");
    assert_eq!(
        (&result["complete"], &result["shifted_partitions"]),
        (&json!(true), &json!(0))
    );
    let [source, target] = ["s t", "other u"].map(|it| site.json(&format!("topic describe {it}")));
    assert_eq!(target["options"], source["options"]);
    assert_eq!(target["partitions_count"], 3);
    assert_eq!(messages(&site, "other/u"), messages(&site, "s/t"));
    let positions = |topic| {
        let mut rows = scene::consumers(&site, topic);
        rows.retain(|name, _| !name.starts_with("copy-") && name != "biplane-copied");
        rows
    };
    assert_eq!(positions("other/u"), positions("s/t"));
    assert_eq!(positions("s/t").len(), 4);
    assert_eq!(pins(&site, "s/t"), 0);
    let lag = site.json("lag other u");
    let mut rows = lag["consumers"].as_array().unwrap().iter();
    let checkpoints = rows.find(|it| it["consumer"].as_str().unwrap().starts_with("copy-"));
    assert_eq!(checkpoints.unwrap()["lag"], 0);

    // A position follows a rewind too, and a copy of a copy has only its own checkpoints.
    send(&site, "t", 2, 200..210, 1);
    site.run("group seek s t billing --to 1 --partition 0 --yes");
    site.run("group seek s t billing --to 30 --partition 1 --yes");
    let result = site.json("topic copy s/t other/u");
    assert_eq!(result["messages"], 10);
    assert_eq!(result["position_warnings"], json!([]));
    assert_eq!(
        [0, 1].map(|id| position(&site, "other/u", "billing", id)),
        [1, 30]
    );
    site.run("topic copy other/u s third");
    assert_eq!(messages(&site, "s/third"), messages(&site, "s/t"));
    assert_eq!(scene::consumers(&site, "s/third").len(), 6);
    site.run("topic copy s t s/bare --no-positions");
    assert_eq!(scene::consumers(&site, "s/bare").len(), 2);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_source_whose_name_is_a_number_is_not_copied_into_the_topic_with_that_id() {
    let [old, new] = [(); 2].map(|()| Site::start(1));
    let create = |site: &Site| {
        site.run("topic create s other");
        let topic = json!({ "name": "0", "partitions_count": 1 });
        let answer = site.call(0, site.token(), "POST /streams/s/topics", &topic);
        assert!(answer.status < 300);
    };
    create(&old);
    old.produce("s 1", "message\n");
    new.run("topic create s unrelated");
    let run = || copy(&old, &new, "s 1").output().unwrap();
    assert_fails(run(), 1, "name a target");
    create(&new);
    assert!(printed(run()).contains("to topic \"0\""));
    assert_eq!(new.run("consume s unrelated"), "");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_rights_to_consume_the_source_and_to_manage_the_target_are_enough() {
    let [old, new] = [1, 1].map(Site::start);
    old.run("topic create s t --partitions 2");
    new.run("topic create s t --partitions 2 --retention 1d");
    send_to_all(&old, "t", 2, 0..10);
    old.run("consume s t --group g --count 3");
    let reader = old.secret("user create reader --consume s/t --with-token");
    let manager = new.secret("user create manager --manage s/t --with-token");
    let mut command = copy(&old, &new, "s t");
    command
        .env("BIPLANE_FROM_TOKEN", reader)
        .env("BIPLANE_TOKEN", manager);
    printed(command.output().unwrap());
    assert_copied((&old, "s/t"), (&new, "s/t"));
    assert_eq!(new.run("consume s t --group g").lines().count(), 17);

    // A profile works like the variables.
    let login = format!(
        "login --profile old --address {} --username iggy --password iggy",
        old.address
    );
    printed(new.bare(&login).output().unwrap());
    new.run("topic copy s t s again --from-profile old");
    assert_copied((&old, "s/t"), (&new, "s/again"));
}

#[test]
#[ignore = "minutes: scripts/test-long sweeps"]
fn a_topic_with_more_partitions_than_one_request_creates_is_copied() {
    let site = Site::start(1);
    site.run("topic create s t --partitions 1000");
    site.run("topic alter s t --partitions 1001 --yes");
    send_to_all(&site, "t", 1001, 0..2);
    site.run("consume s t --group g --count 1500");
    assert_eq!(site.json("topic copy s t s u")["messages"], 2002);
    assert_copied((&site, "s/t"), (&site, "s/u"));
    assert_eq!(
        scene::consumers(&site, "s/u")["g"],
        scene::consumers(&site, "s/t")["g"]
    );
    assert_eq!(site.json("topic copy s t s u")["messages"], 0);
}
