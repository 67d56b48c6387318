//! Each refusal of `apply` names its line, and leaves the whole cluster as it was.

use serde_json::json;

use super::SHOP;
use crate::commands::site::{Site, assert_fails, printed};
use crate::support::deployment::{Deployment, Setup};

/// Changes that come before those of every case, in lines 1 to 3.
const HARMLESS: &str = "[streams.a.topics.a]\ngroups = [\"a\"]\n# The case:\n";

/// `case` must be refused at its last line.
#[track_caller]
fn assert_refused(site: &Site, case: &str, flags: &str, cause: &str) {
    let before = site.state();
    let file = format!("{HARMLESS}{case}");
    let refused = site.apply(&file, flags);
    let said = String::from_utf8_lossy(&refused.stderr).into_owned();
    let place = format!("state.toml, line {}: ", file.lines().count());
    let is_named = |line: &str| line.contains(&place) && line.contains(cause);
    assert!(said.lines().any(is_named), "{case}\n{said}");
    assert!(!said.contains("hunter2"), "{said}");
    assert_fails(refused, 1, "nothing was changed");
    assert_eq!(site.state(), before, "{case}");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_wrong_file_changes_nothing() {
    let site = Site::start(1);
    let long = "n".repeat(256);
    let of_topic = [
        ("partition = 2", "did you mean partitions?"),
        ("message_expiry = \"1d\"", "did you mean retention?"),
        ("name = \"renamed\"", "the keys here are partitions, groups"),
        ("partitions = -1", "a whole number"),
        ("partitions = 1000001", "a whole number"),
        ("partitions = 0", "at least one"),
        ("retention = 7", "7d or forever"),
        ("retention = \"1M\"", "minutes or months"),
        ("max_size = \"5kB\"", "at least 1MiB"),
        ("max-size = \"1GB\"\nmax_size = \"2GB\"", "twice"),
        ("segment_size = \"2GiB\"", "1MiB to 1GiB"),
        ("durability = \"always\"", "`replicated` or `persisted`"),
        ("primaries = \"everywhere\"", "`gathered` or `spread`"),
        ("retention_mode = true", "`keep-unread`"),
        ("replication_factor = 3", "the number of nodes, 1"),
        ("partitions = 65\npreallocate_segments = true", "64.0 GiB"),
        (
            "partition_resize_policy = \"fixed\"\npartitions = 1001",
            "at most 1000",
        ),
        ("groups = \"billing\"", "must be a list"),
        ("groups = [7]", "needs quotes"),
        ("groups = [\"\"]", "1 to 255 bytes"),
        ("groups = [\"7\"]", "read as an id"),
        ("groups = [\"copy-0123456789abcdef\"]", "topic copy"),
    ];
    for (entry, cause) in of_topic {
        assert_refused(
            &site,
            &format!("[streams.s.topics.t]\n{entry}"),
            "--yes",
            cause,
        );
    }
    let topics = String::from_iter((0..4097).map(|number| format!("t{number} = {{}},")));
    for (case, cause) in [
        ("[stream.s]", "did you mean streams?"),
        ("[streams.s.orders]", "the keys here are topics"),
        ("[[streams.s.topics]]", "must be a table"),
        ("[streams.a.topics.a]", "invalid TOML"),
        (&format!("[streams.{long}]"), "1 to 255 bytes"),
        (
            &format!("[streams]\ns.topics = {{{topics}}}"),
            "4096 topics",
        ),
        ("[streams.2026]", "read as an id"),
        ("[streams.s.topics.1]", "read as an id"),
        ("[users.1234]", "read as an id"),
        ("[users.me]", "3 to 50 bytes"),
        (
            "[users.app]\npassword = \"hunter2\"",
            "no passwords or tokens",
        ),
        (
            "[users.app]\ntokens = [\"hunter2\"]",
            "no passwords or tokens",
        ),
        ("[users.app]\npassword = hunter2", "invalid TOML"),
        ("[users.app]\nread = [\"a\"]", "the keys here are produce"),
        ("[users.app]\nadmin = \"no\"", "true or false"),
        ("[users.app]\nproduce = [\"a/\"]", "1 to 255 bytes"),
        ("[users.app]\nproduce = [{ topic = \"a\" }]", "STREAM/TOPIC"),
        ("[users.app]\nproduce = [\"a/typo\"]", "has topic \"typo\""),
        // A number is a name here, and never the id of stream "a".
        ("[users.app]\nmanage = [\"0\"]", "has stream \"0\""),
    ] {
        assert_refused(&site, case, "--yes", cause);
    }
    assert_fails(
        site.output("apply missing.toml"),
        1,
        "cannot read missing.toml",
    );
    assert_fails(
        site.apply(vec![b'#'; (64 << 20) + 1], ""),
        1,
        "more than 64.0 MiB",
    );
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_change_that_the_cluster_cannot_make_changes_nothing() {
    let site = Site::start(1);
    printed(site.apply(SHOP, ""));
    site.run("topic create shop fixed --option partition_resize_policy=fixed");
    for flags in ["--yes", "--dry-run"] {
        for (case, cause) in [
            (
                "[streams.shop.topics.orders]\npartitions = 1",
                "deletes none",
            ),
            (
                "[streams.shop.topics.fixed]\npartitions = 2",
                "a fixed number",
            ),
            (
                "[streams.shop.topics.orders]\nmax_size = 5",
                "at least 1MiB",
            ),
            ("[users.iggy]", "is root"),
        ] {
            assert_refused(&site, case, flags, cause);
        }
    }
    let options = site.rest("GET /options/topic", json!(null));
    for option in super::items(&options).filter(|it| it["updatable"] == false) {
        let key = option["key"].as_str().unwrap();
        let value = match key {
            // It is not stored.
            "replication_factor" => continue,
            // A file opts out by its durability.
            "accept_loss_on_crash" => continue,
            _ => super::round_trip::values_of(key)[0],
        };
        let case = format!("[streams.shop.topics.orders]\n{key} = {value:?}");
        assert_refused(&site, &case, "--yes", "topic copy");
    }
    assert_eq!(site.plan("users.iggy.admin = true")["changes"], json!([]));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_change_that_the_caller_may_not_make_changes_nothing() {
    let site = Site::start(1);
    printed(site.apply(format!("{SHOP}[streams.a]"), ""));
    let flags_of = |user: &str| {
        let token = site.secret(&format!("user create {user} --with-token"));
        format!("--yes --token={token}")
    };
    let admin = flags_of("admin --admin");
    assert_refused(&site, "[users.admin]", &admin, "their own rights");
    let reader = flags_of("reader --manage a --consume shop");
    for (case, cause) in [
        ("[streams.new]", "no right to create stream"),
        ("[streams.shop.topics.new]", "no right to create topic"),
        ("[streams.shop.topics.orders]", "no right to alter topic"),
        ("[users.checkout]", "cannot compare rights"),
    ] {
        assert_refused(&site, case, &reader, cause);
    }
    let sender = flags_of("sender --manage a --produce shop");
    let case = "[streams.shop.topics.orders]\ngroups = [\"billing\"]";
    assert_refused(&site, case, &sender, "may not list the groups");

    let auditor = flags_of("auditor --admin");
    let mut permissions = site.json("user describe auditor")["permissions"].take();
    permissions["global"]["manage_users"] = json!(false);
    let body = json!({ "permissions": permissions });
    site.rest("PUT /users/auditor/permissions", body);
    assert_refused(&site, "[users.new]", &auditor, "no right to create user");
    assert_refused(
        &site,
        "[users.checkout]",
        &auditor,
        "no right to alter user",
    );
    // A dry run needs only the rights to read.
    let dry_run = site.apply("[users.checkout]", &format!("{auditor} --dry-run"));
    assert_fails(dry_run, 3, "no right to alter user");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn an_option_beyond_the_feature_level_changes_nothing() {
    let mut cluster = Deployment::new(Setup::new(1));
    cluster.set_all("BIPLANE_TEST_LEVEL_MAX", "2");
    let site = Site::of(cluster);
    site.run("topic create s old");
    for (topic, entry, cause) in [
        (
            "new",
            "partition_resize_policy = \"fixed\"",
            "feature level 3",
        ),
        ("new", "retention_mode = \"strict\"", "feature level 5"),
        ("old", "retention_mode = \"strict\"", "feature level 5"),
    ] {
        let case = format!("[streams.s.topics.{topic}]\n{entry}");
        assert_refused(&site, &case, "--yes", cause);
    }
    printed(site.apply(SHOP, ""));
}
