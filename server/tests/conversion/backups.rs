//! Backups, standbys and `verify` before, during and after a conversion.

use super::TOPIC;
use crate::backup::site::{Site, listed, program, succeeds};
use crate::backup::standby::{Follower, finish};

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn backups_and_a_standby_follow_a_conversion() {
    let mut site = Site::with_topics(3);
    let backup = site.path("backup");
    let mut generations = Vec::new();
    let mut advance = |site: &mut Site, durability: &'static str| {
        site.send_to_all(3, 100);
        site.store_offset(TOPIC, generations.len() as u64);
        assert_eq!(site.durability(TOPIC), durability);
        succeeds(site.backup(&backup).args(["--keep", "9"]));
        let name = listed(&mut site.backup(&backup)).remove(0);
        succeeds(&mut program("verify", &backup));
        let primary = site.cluster.primary_among(&site.cluster.running());
        generations.push((name.clone(), site.data(primary), durability));
        name
    };
    let name = advance(&mut site, "replicated");
    let mut standby = Site::new(1);
    let follower = Follower::start(&standby, standby.restore(0, &backup));
    follower.wait_to_have(&name);

    // A conversion waits for every node.
    site.cluster.stop(&[2]);
    succeeds(&mut program("verify", &site.cluster.data(2)));
    site.begin_conversion(TOPIC);
    follower.wait_to_have(&advance(&mut site, "converting"));
    site.cluster.stop(&[1]);
    succeeds(&mut program("verify", &site.cluster.data(1)));

    site.cluster.start_each(&[1, 2]);
    site.cluster.wait_all_ready();
    site.wait_persisted(TOPIC);
    let name = advance(&mut site, "persisted");
    follower.wait_to_have(&name);
    site.cluster.kill_all();
    for node in site.cluster.all() {
        succeeds(&mut program("verify", &site.cluster.data(node)));
    }

    drop(follower);
    succeeds(&mut finish(&standby, 0, &backup, &name));
    standby.start();
    assert_eq!(standby.durability(TOPIC), "persisted");
    standby.assert_data(&generations[2].1);
    // A converted data folder is a source too.
    Site::restored(1, &site.cluster.data(0)).send_to_all(1, 100);
    for (name, data, durability) in &generations {
        let nodes = if *durability == "converting" { 3 } else { 1 };
        let mut restored = Site::restored_with(nodes, &backup, |restore| {
            restore.args(["--generation", name]);
        });
        match *durability {
            "converting" => restored.wait_persisted(TOPIC),
            _ => assert_eq!(restored.durability(TOPIC), *durability),
        }
        restored.assert_data(data);
        restored.send_to_all(1, 100);
    }
}
