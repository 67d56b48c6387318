//! What a follower does about its own disk, and what its gauges claim.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;

use super::finals::freeze;
use super::site::{Site, TOPICS, assert_says, ends_with, files, flip, program, succeeds};
use super::standby::{Follower, assert_equal, back_up, finish};
use super::standby_alone::{plain_restore, standby_at};
use crate::support::deployment::LIMIT;
use crate::support::wait_until;

pub(super) const CURRENT: &str = "current_timestamp_seconds";

fn gauge_in(text: &str, name: &str) -> u64 {
    let prefix = format!("biplane_standby_{name} ");
    let value = text.lines().find_map(|line| line.strip_prefix(&prefix));
    value.expect(name).parse().unwrap()
}

pub(super) fn gauge(standby: &Site, name: &str) -> u64 {
    let file = standby.cluster.data(0).join("standby.prom");
    gauge_in(&fs::read_to_string(file).unwrap(), name)
}

fn wait_for_zero(standby: &Site, name: &str) {
    wait_until(name, LIMIT, || match gauge(standby, name) {
        0 => Ok(()),
        value => Err(value.to_string()),
    });
}

/// A file of the first segment of a partition.
fn segment(standby: &Site, (topic, partition): (u32, u32), ending: &str) -> PathBuf {
    let name = format!(
        "streams/0/topics/{topic}/partitions/{partition}/{:020}.{ending}",
        0
    );
    standby.cluster.data(0).join(name)
}

/// `outer` with the arguments and variables of `command`.
pub(super) fn under(mut outer: Command, command: &Command) -> Command {
    outer.args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => outer.env(name, value),
            None => outer.env_remove(name),
        };
    }
    outer
}

/// A node with messages, its backup, and the name of the generation.
fn backed_up() -> (Site, PathBuf, String) {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    site.send_to_all(3, 100);
    let name = back_up(|| site.backup(&backup));
    (site, backup, name)
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn verify_finds_damage_in_a_standby_and_the_follower_repairs_it() {
    let (_site, backup, name) = backed_up();
    let standby = standby_at(&backup, &name);
    let data = standby.cluster.data(0);
    let verify = || program("verify", &data);
    assert_says(&succeeds(&mut verify()), "is intact");
    flip(&segment(&standby, (0, 0), "log"), 350);
    flip(&segment(&standby, (0, 1), "index"), 10);
    fs::remove_file(segment(&standby, (1, 0), "log")).unwrap();
    let damaged = files(&data);
    assert_says(&ends_with(3, &mut verify()), "3 problems");
    assert!(files(&data) == damaged, "verify has changed the folder");
    assert_says(
        &ends_with(1, &mut Site::new(1).restore(0, &data)),
        "damaged",
    );

    let mut restore = standby.restore(0, &backup);
    restore.env("IGGY_PARTITION_SCRUB_INTERVAL", "1s");
    let _follower = Follower::start(&standby, restore);
    let wait_intact = || {
        wait_until("the repair", LIMIT, || {
            let status = verify().output().unwrap().status;
            status.success().then_some(()).ok_or(status.to_string())
        });
    };
    wait_intact();
    flip(&segment(&standby, (1, 1), "log"), 350);
    wait_intact();
    succeeds(&mut finish(&standby, 0, &backup, &name));
    assert_equal(&standby, &plain_restore(&backup));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_damaged_standby_without_a_backup_claims_nothing_and_takes_the_copy_of_a_peer() {
    let (_site, backup, name) = backed_up();
    let plain = plain_restore(&backup);
    let [standby, peer] = [(); 2].map(|()| standby_at(&backup, &name));
    fs::remove_dir_all(&backup).unwrap();
    flip(&segment(&standby, (0, 0), "log"), 350);
    let follower = Follower::start(&standby, standby.restore(0, &backup));
    wait_for_zero(&standby, CURRENT);
    drop(follower);
    let alone = || finish(&standby, 0, &backup, &name);
    assert_says(&ends_with(1, &mut alone()), "--accept-damage");
    assert_says(&succeeds(alone().arg("--accept-damage")), "1 gap");
    ends_with(1, &mut alone());
    succeeds(&mut finish(&standby, 0, &peer.cluster.data(0), &name));
    assert_equal(&standby, &plain);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_standby_leaves_a_node_its_space_and_goes_on_when_there_is_more() {
    let (mut site, backup, first) = backed_up();
    let standby = standby_at(&backup, &first);
    let data = standby.cluster.data(0);
    let held = files(&data.join("streams"));
    site.purge(TOPICS[0]);
    site.send_to_all(3, 100);
    let second = back_up(|| site.backup(&backup));
    let cramped = |mut restore: Command| {
        restore.env("IGGY_PARTITION_MIN_FREE_SPACE", "100000000 GiB");
        restore
    };
    let mut follower = Follower::start(&standby, cramped(standby.restore(0, &backup)));
    assert_eq!(follower.exit_code(), Some(1));
    follower.wait_for("does not fit");
    assert!(
        files(&data.join("streams")) == held,
        "the standby has changed"
    );
    assert!(gauge(&standby, CURRENT) > 0);
    let rehearsal = Site::new(1);
    assert_says(
        &ends_with(1, &mut cramped(rehearsal.restore(0, &data))),
        "does not fit",
    );
    Follower::start(&standby, standby.restore(0, &backup)).wait_to_have(&second);
    succeeds(&mut cramped(finish(&standby, 0, &backup, &second)));
    assert_equal(&standby, &plain_restore(&backup));
}

#[test]
#[ignore = "needs user namespaces: scripts/test-long system"]
fn a_standby_that_must_delete_first_takes_its_claim_back() {
    use super::bucket::place;
    use super::mock_s3::{Fault, MockS3};

    let mut site = Site::with_topics(1);
    let s3 = MockS3::start();
    let standby = Site::new(1);
    let data = standby.cluster.data(0);
    fs::create_dir_all(&data).unwrap();
    let metrics = standby.path("standby.prom");
    let claim = || gauge_in(&fs::read_to_string(&metrics).unwrap(), CURRENT);
    let fill = |site: &mut Site| {
        site.send((TOPICS[1], 0), 25, 100_000);
        succeeds(s3.serves(site.backup(place())).arg("--quick"));
        super::site::listed(&mut s3.serves(site.backup(place()))).remove(0)
    };
    let first = fill(&mut site);
    let mut restore = s3.serves(standby.restore(0, place()));
    restore.arg("--metrics-file").arg(&metrics);
    let mut small_disk = Command::new("unshare");
    small_disk.args(["--map-root-user", "--mount", "sh", "-c"]);
    small_disk.arg("mount -t tmpfs -o size=4m none \"$0\" && exec \"$@\"");
    small_disk.arg(&data).arg(restore.get_program());
    let mut follower = Follower::start(&standby, under(small_disk, &restore));
    follower.wait_to_have(&first);
    assert!(claim() > 0);

    s3.fail(("GET", ".batches"), 1, Fault::Hold);
    site.purge(TOPICS[1]);
    let second = fill(&mut site);
    s3.wait_held(1);
    assert_eq!(claim(), 0);
    s3.release();
    follower.wait_to_have(&second);

    // No deletion makes this one fit.
    fill(&mut site);
    assert_eq!(follower.exit_code(), Some(1));
    follower.wait_for("does not fit");
    assert!(claim() > 0);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_standby_is_no_longer_final_once_it_sees_a_run_after_the_freeze() {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");

    freeze(&site, &[]);
    let name = back_up(|| site.backup(&backup));
    let standby = standby_at(&backup, &name);
    assert_eq!(gauge(&standby, "final"), 1);
    freeze(&site, &["--undo"]);
    site.send((TOPICS[0], 0), 1, 10);
    succeeds(&mut site.backup(&backup));
    // So the standby stays at the generation that was final.
    fs::remove_dir_all(backup.join("messages")).unwrap();
    Follower::start(&standby, standby.restore(0, &backup)).wait_for("tries again");
    assert_eq!(gauge(&standby, "final"), 0);
    fs::remove_dir_all(&backup).unwrap();
    let mut undone = finish(&standby, 0, &backup, &name);
    assert_says(&ends_with(1, &mut undone), "was undone");
    assert_says(&succeeds(undone.arg("--accept-loss")), "is not final");
}

#[test]
fn a_collector_can_read_the_gauges_under_the_umask_of_the_unit() {
    let standby = Site::new(1);
    let metrics = standby.path("collected.prom");
    let mut restore = standby.restore(0, &standby.path("backup"));
    restore.arg("--metrics-file").arg(&metrics);
    let mut shell = Command::new("sh");
    shell.args(["-c", "umask 0077 && exec \"$0\" \"$@\""]);
    shell.arg(restore.get_program());
    Follower::start(&standby, under(shell, &restore)).wait_for("holds no backup");
    for file in [metrics, standby.cluster.data(0).join("standby.prom")] {
        assert_eq!(
            fs::metadata(file).unwrap().permissions().mode() & 0o777,
            0o644
        );
    }
}
