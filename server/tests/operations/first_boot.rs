//! When empty nodes form a cluster, and what happens where they form a second one by mistake.

use super::scenario::Scenario;
use super::upgrade::unpack;
use super::variation::Variation;
use super::workload::RUNTIME;
use crate::support::deployment::{Deployment, RootHash, Setup};
use crate::support::sdk::Application;
use crate::support::{Credential, content, ensure};

/// The variable of `cluster.first_boot_waits_for_all_nodes`.
pub(crate) const WAITS_FOR_ALL: &str = "IGGY_CLUSTER_FIRST_BOOT_WAITS_FOR_ALL_NODES";

/// A cluster that only these nodes have ever joined.
fn formed_by(nodes: &[usize], variation: Variation) -> Scenario {
    let mut cluster = Deployment::new(Setup {
        root_hash: RootHash::Real,
        ..variation.setup()
    });
    cluster.set_all(WAITS_FOR_ALL, "false");
    cluster.start_each(nodes);
    cluster.wait_all_ready();
    let mut it = Scenario::adopt(cluster, variation, 2);
    it.write(5);
    it
}

pub(crate) fn a_majority_forms_a_cluster(variation: Variation) {
    // With or without node 0, which would lead the first view.
    let first = variation.seed as usize % variation.nodes;
    let founders = (0..variation.majority()).map(|step| (first + step) % variation.nodes);
    let founders: Vec<usize> = founders.collect();
    let mut it = formed_by(&founders, variation);
    it.begin();
    let mark = it.mark();
    for node in it.others(&founders) {
        it.cluster.start(node);
        it.assert_holds(node, &mark);
    }
    it.finish();
}

fn assert_forms(mut cluster: Deployment) {
    cluster.start_all();
    cluster.wait_all_ready();
    for node in cluster.all() {
        cluster.raw(node).ping().expect("an answer");
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_login_before_the_backups_have_joined_does_not_keep_a_cluster_from_forming() {
    let mut cluster = Deployment::new(Setup {
        root_hash: RootHash::Real,
        proxies: true,
        ..Setup::new(3)
    });
    cluster.sever_links(|low, _| low == 1);
    cluster.start_all();
    cluster.wait("node 0 to lead", |cluster| {
        let log = cluster.log(0);
        ensure(log.contains("metadata is complete"), log)
    });
    assert!(cluster.login(0).is_err());
    cluster.stop_all();
    cluster.sever_links(|_, _| false);
    assert_forms(cluster);
}

/// The archive has the folders as the test above stops them on that build.
#[test]
fn a_first_boot_that_an_older_build_left_without_a_quorum_is_resumed() {
    let cluster = Deployment::new(Setup {
        root_hash: RootHash::Real,
        ..Setup::new(3)
    });
    unpack("unformed-19b5dbe.tar.gz", &cluster);
    assert_forms(cluster);
}

/// Node 2 has never started, node 1 loses its disk, and node 0 is down.
fn leave_an_empty_majority(it: &mut Scenario) {
    it.mark_flushed(&[0]);
    it.cluster.kill(&[0, 1]);
    it.cluster.wipe(1);
}

pub(crate) fn the_default_prevents_a_second_cluster(variation: Variation) {
    let mut it = formed_by(&[0, 1], variation);
    leave_an_empty_majority(&mut it);
    it.cluster.set_all(WAITS_FOR_ALL, "");
    it.cluster.start_each(&[1, 2]);
    it.load.start();
    it.assert_no_service(&[1, 2]);
    // Node 0 is the only one with data, which is the manual's case of most disks lost.
    it.cluster.recover(0, &["force-lead"]);
    it.cluster.start(0);
    it.finish();
}

pub(crate) fn a_longer_conflicting_history_is_kept(variation: Variation) {
    return_to_a_second_cluster(variation, 60, 2);
}

pub(crate) fn a_shorter_conflicting_history_is_kept(variation: Variation) {
    return_to_a_second_cluster(variation, 2, 60);
}

/// Node 0 holds so many streams of the first cluster, and the second has so many of its own.
fn return_to_a_second_cluster(variation: Variation, first: u32, second: u32) {
    let mut it = formed_by(&[0, 1], variation);
    it.write(first);
    leave_an_empty_majority(&mut it);
    let folder = it.cluster.data(0);
    let read = |name: &str| std::fs::read(folder.join(name)).expect("a readable file");
    let files = content::of(&folder);
    let bytes: Vec<Vec<u8>> = files.keys().map(|name| read(name)).collect();
    let mark = it.mark();
    // The second cluster does not know the first one's token.
    let token = std::mem::replace(&mut it.cluster.credential, Credential::Password);
    it.cluster.start_each(&[1, 2]);
    it.cluster.wait_all_ready();
    let mut application = Application::new(it.cluster.addresses()[1..].to_vec(), 0);
    let mut names = (0..).map(|number| format!("second-{number}"));
    let mut create = |cluster: &mut Deployment| {
        cluster.wait("a stream of the second cluster", |_| {
            let name = names.next().expect("no end");
            let id = RUNTIME.block_on(application.create_stream(&name))?;
            Ok((name, id))
        })
    };
    let mut created: Vec<_> = (0..second).map(|_| create(&mut it.cluster)).collect();

    // The second start is what a supervisor would do.
    for _ in 0..2 {
        let logged = it.cluster.log(0).len();
        it.cluster.start(0);
        let status = it.cluster.wait_exit(0);
        assert_eq!(status.code(), Some(1), "the exit of node 0");
        let log = it.cluster.log(0).split_off(logged);
        let last = log.lines().rfind(|line| line.starts_with("biplane:"));
        assert!(last.is_some_and(|it| it.contains("conflict")), "{last:?}");
        // A start appends to the segments what the kill left in the prepare logs alone.
        let kept = content::of(&it.cluster.data(0));
        assert!(kept.keys().eq(files.keys()), "{kept:?} {files:?}");
        for (name, before) in files.keys().zip(&bytes) {
            let after = read(name);
            let has_grown = name.ends_with(".log") && after.starts_with(before);
            assert!(after == *before || has_grown, "{name} of node 0");
        }
    }
    created.push(create(&mut it.cluster));
    RUNTIME.block_on(application.close());
    for node in [1, 2] {
        let mut raw = it.cluster.raw(node);
        it.cluster.wait("the second cluster's own streams", |_| {
            let held = raw.streams().map_err(|error| error.to_string())?;
            assert!(held.keys().all(|name| name.starts_with("second-")));
            let is_whole = created.iter().all(|(name, id)| held.get(name) == Some(id));
            ensure(is_whole, format!("{held:?}"))
        });
    }

    // The files that node 0 kept are enough to restore the first cluster.
    it.cluster.stop_all();
    it.cluster.wipe(1);
    it.cluster.wipe(2);
    it.cluster.credential = token;
    it.cluster.recover(0, &["force-lead"]);
    it.cluster.start_all();
    it.cluster.wait_status(0);
    it.assert_holds(0, &mark);
    it.finish();
}
