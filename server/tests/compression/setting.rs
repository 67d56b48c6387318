//! The setting `partition.compress`, the feature level that it waits for, and the topic option that
//! users may take for it.

use std::fs;
use std::process::Command;

use super::background::WAITING;
use super::scene::{COMPRESS, PER_SEGMENT, Scene, payload};
use crate::backup::site::{assert_says, ends_with};
use crate::support::deployment::Setup;
use crate::support::server::program_under_test;
use crate::support::{PASSWORD, USER, ensure};

const LEVEL_MAX: &str = "BIPLANE_TEST_LEVEL_MAX";

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_node_that_is_held_at_level_4_compresses_nothing_says_why_and_shows_its_backlog() {
    let mut nodes = Scene::deployment(Setup::new(1));
    nodes.set_all(COMPRESS, "true");
    nodes.set_all("BIPLANE_TEST_COMPRESS", "1");
    nodes.set_all(LEVEL_MAX, "4");
    let mut scene = Scene::start(nodes);
    scene.send(3 * PER_SEGMENT + 1, payload);
    assert_says(
        &scene.nodes.wait_warning(0, "compression_waits"),
        "is at level 4",
    );
    scene.nodes.wait("three waiting segments", |nodes| {
        let waiting = nodes.metric(0, WAITING)? as u64;
        ensure(waiting >> 20 == 3, waiting.to_string())
    });
    scene.nodes.stop_all();
    assert!(scene.files(0, ".zst").is_empty());

    scene.nodes.set_all("BIPLANE_TEST_COMPRESS", "0");
    scene.nodes.set_all(LEVEL_MAX, "");
    scene.nodes.start_all();
    scene.wait_compressed(0, 3);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_cap_does_not_lower_the_level_of_a_compressed_folder_and_its_loss_costs_no_message() {
    let mut scene = Scene::compressing(1);
    scene.send(PER_SEGMENT + 1, payload);
    scene.wait_compressed(0, 1);
    scene.nodes.set_all(LEVEL_MAX, "4");
    for (is_lost, level, code) in [
        (false, 6.0, "feature_level_not_held"),
        (true, 4.0, "compression_waits"),
    ] {
        scene.nodes.stop_all();
        if is_lost {
            fs::remove_file(scene.nodes.data(0).join("roster.level")).unwrap();
        }
        scene.nodes.start_all();
        scene.nodes.wait_all_ready();
        scene.nodes.renew_token(0);
        scene.nodes.wait_warning(0, code);
        scene.nodes.wait("the level", |nodes| {
            let found = nodes.metric(0, "biplane_feature_level")?;
            ensure(found == level, found.to_string())
        });
        scene.check_polls(0, 0);
    }
}

#[test]
fn the_option_gzip_is_accepted_and_names_the_setting_wherever_it_is_used() {
    const NOTICE: &str = "gzip has no effect; the node setting partition.compress";
    let scene = Scene::start(Scene::deployment(Setup::new(1)));
    let run = |words: &str| {
        let mut command = Command::new(program_under_test());
        command.current_dir(scene.nodes.folder());
        command.args(words.split(' ')).arg("--address");
        command.arg(scene.nodes.ports(0).http.address.to_string());
        command.env("BIPLANE_HOME", scene.nodes.folder());
        command.env("BIPLANE_USERNAME", USER);
        ends_with(0, command.env("BIPLANE_PASSWORD", PASSWORD))
    };
    assert!(!run("topic describe shop events").contains(NOTICE));
    assert!(!scene.nodes.log(0).contains(NOTICE));
    let created = run("topic create shop zipped --option compression_algorithm=gzip");
    assert_says(&created, NOTICE);
    assert_says(&run("topic describe shop zipped"), NOTICE);
    assert_says(&run("topic create --help"), "partition.compress");
    let file = "[streams.shop.topics.zipped]\ncompression_algorithm = \"gzip\"\n";
    fs::write(scene.nodes.folder().join("topics.toml"), file).unwrap();
    assert_says(&run("apply topics.toml"), NOTICE);
    assert_says(&scene.nodes.log(0), NOTICE);
}
