//! The procedures of `docs/operations.md`, `docs/reference/repairs.md` and `docs/deployment.md`,
//! step by step as written there. No case waits for anything that the text does not wait for.

use std::fs;
use std::path::{Path, PathBuf};

use super::ballast::Ballast;
use super::readiness::{fill_segments, is_try_again, wait_unready};
use super::scenario::{Scenario, assert_no_service};
use super::variation::Variation;
use super::workload::STREAM;
use crate::support::deployment::{Deployment, RootHash, SECRET, SECRET_VARIABLE, Setup, success};
use crate::support::dev_cluster::text;
use crate::support::files::copy_directory;
use crate::support::sample::extent;
use crate::support::server;

/// Nodes that are configured as "On a private network" says.
fn configured(variation: Variation) -> Deployment {
    Deployment::new(Setup {
        root_hash: RootHash::Real,
        ..variation.setup()
    })
}

fn started(variation: Variation) -> Scenario {
    Scenario::start_on(configured(variation), variation)
}

/// "Wait until `biplane status` exits 0", which may ask any node.
fn wait_status(it: &mut Scenario, after: usize) {
    let node = (after + it.variation.seed as usize) % it.cluster.len();
    it.cluster.wait_status(node);
}

/// "Three nodes". They start in any order, and the first ones wait for the last.
pub(crate) fn set_up(variation: Variation) {
    let mut cluster = configured(variation);
    let nodes = cluster.all_from(variation.seed as usize % variation.nodes);
    let (last, early) = nodes.split_last().expect("nodes");
    cluster.start_each(early);
    assert_no_service(&mut cluster, early, Vec::new);
    cluster.start(*last);
    cluster.wait_status(*last);
    let mut it = Scenario::adopt(cluster, variation, 2);
    it.begin();
    it.finish();
}

/// The file of "On a private network", with other addresses, ports and path.
pub(crate) fn run_the_printed_cluster(_: Variation) {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/deployment.md");
    let page = fs::read_to_string(page).expect("the page");
    let (_, section) = page
        .split_once("## On a private network")
        .expect("the section");
    let (_, block) = section.split_once("```toml\n").expect("a toml block");
    let (block, commands) = block.split_once("```").expect("its end");
    for variable in [SECRET_VARIABLE, "IGGY_ROOT_USERNAME", "IGGY_ROOT_PASSWORD"] {
        assert!(commands.contains(variable), "the page sets {variable}");
    }
    let mut cluster = Deployment::new(Setup::new(3));
    let mut config = block.replace("0.0.0.0", "127.0.0.1");
    for node in cluster.all() {
        let ports = cluster.ports(node);
        for (from, to) in [
            (format!("10.0.0.{}", node + 1), "127.0.0.1".to_owned()),
            ("tcp = 8090,".into(), format!("tcp = {},", ports.tcp.port())),
            ("= 8092,".into(), format!("= {},", ports.websocket.port())),
            ("= 3000,".into(), format!("= {},", ports.http.port())),
            ("= 9090 ".into(), format!("= {} ", ports.replica.port())),
        ] {
            assert!(config.contains(&from), "the example has no {from}");
            config = config.replacen(&from, &to, 1);
        }
    }
    assert!(!config.contains("10.0.0."), "an address is left: {config}");
    for node in cluster.all() {
        // `--data` overrides the path.
        cluster.configure(node, &config);
    }
    cluster.start_all();
    cluster.wait_status(0);

    // The page logs in once, and asks every node with that token.
    let page = success(cluster.get(0, "/", None).expect("an answer")).expect("the page");
    assert!(page.text().contains("<html"), "the page is HTML");
    cluster.renew_token(0);
    for (node, name) in ["one", "two", "three"].into_iter().enumerate() {
        let ask = |target| {
            let answer = cluster.get_as_root(node, target).and_then(success);
            answer.unwrap_or_else(|error| panic!("{target} at node {node}: {error}"))
        };
        let status = ask("/status");
        assert_eq!(status.json()["name"], name);
        let roster = ask("/cluster/metadata").json();
        assert_eq!(roster["nodes"].as_array().map(Vec::len), Some(3));
        let http = cluster.ports(node).http.port();
        assert_eq!(roster["nodes"][node]["endpoints"]["http"], http);
        ask("/status/groups?count=25");
    }
}

/// "Restart and upgrade", for one node.
fn restart(it: &mut Scenario, node: usize) {
    it.cluster.stop(&[node]);
    start_upgraded(it, node);
}

fn start_upgraded(it: &mut Scenario, node: usize) {
    it.cluster.install(node, &server::program_under_test());
    it.cluster.start(node);
    wait_status(it, node);
}

pub(crate) fn restart_in_turn(variation: Variation) {
    restart_and_upgrade(variation, server::program_under_test());
}

pub(crate) fn upgrade_in_turn(variation: Variation) {
    restart_and_upgrade(variation, server::old_program());
}

/// "Restart and upgrade", of nodes that begin on `first_program`.
fn restart_and_upgrade(variation: Variation, first_program: PathBuf) {
    let mut it = Scenario::start_with(variation, |setup| setup.program = first_program);
    let mut ballast = Ballast::create(&mut it.cluster);
    let first = it.target();
    for node in it.cluster.all_from(first) {
        it.cluster.stop(&[node]);
        // So the node has nearly all of each segment, and must fetch the rest.
        ballast.grow(&mut it.cluster);
        start_upgraded(&mut it, node);
    }
    ballast.assert_held_and_not_copied(&mut it.cluster);
    it.finish();
}

/// "Rotate the shared secret".
pub(crate) fn rotate_the_secret(variation: Variation) {
    const PREVIOUS_VARIABLE: &str = "IGGY_CLUSTER_AUTH_PREVIOUS_SHARED_SECRET";
    const NEW: &str = "a-new-secret-of-more-than-32-characters";
    let nodes = extent(3, variation.nodes);
    let mut it = Scenario::start(Variation { nodes, ..variation });
    let first = it.target();
    let old_token = it.cluster.renew_token(first);
    for (secret, previous) in [(SECRET, NEW), (NEW, SECRET), (NEW, "")] {
        for node in it.cluster.all_from(first) {
            it.cluster.set(node, SECRET_VARIABLE, secret);
            it.cluster.set(node, PREVIOUS_VARIABLE, previous);
            restart(&mut it, node);
            // `status` could get by with a login at each node; forwarded requests cannot.
            it.cluster.renew_token(node);
            for other in it.cluster.all() {
                let report = it.cluster.report(other);
                assert!(report.is_ok(), "token of {node} at {other}: {report:?}");
            }
        }
    }
    for node in it.cluster.all() {
        let answer = it.cluster.get(node, "/status", Some(&old_token));
        assert_eq!(answer.expect("an answer").status, 401, "the old token");
    }
    it.finish();
}

/// "Replace a disk", for every node in turn, with 20,000 messages in each topic.
pub(crate) fn replace_every_disk(variation: Variation) {
    let mut cluster = Deployment::new(variation.setup());
    cluster.start_all();
    cluster.wait_status(0);
    let mut it = Scenario::adopt(cluster, variation, 4);
    it.load.write(&mut it.cluster, 0, (10, 500), 3);
    it.begin();
    let first = it.target();
    for node in it.cluster.all_from(first) {
        it.cluster.kill(&[node]);
        it.cluster.wipe(node);
        it.cluster.start(node);
        wait_status(&mut it, node);
    }
    it.finish();
}

/// "A majority of disks is lost".
pub(crate) fn recover_from_losing_most_disks(variation: Variation) {
    let mut it = started(variation);
    let survivor = it.target();
    let nodes = it.cluster.all_from(survivor);
    let (survivors, lost) = nodes.split_at(variation.majority() - 1);
    let mark = it.mark_flushed(survivors);
    it.cluster.kill(lost);
    it.permit_any_loss(&mark);
    lost.iter().for_each(|node| it.cluster.wipe(*node));
    it.cluster.start_each(lost);
    // "If a peer knows of a later commit, the survivor refuses that group and logs it: repeat".
    for survivor in survivors.iter().copied() {
        it.cluster.stop(&[survivor]);
        it.cluster.recover(survivor, &["force-lead"]);
        let logged = it.cluster.log(survivor).len();
        it.cluster.start(survivor);
        let is_whole = it.cluster.wait("status 0, or a refusal", |cluster| {
            let status = cluster.status(survivor);
            let refuses = |line: &str| line.contains("force-lead") && line.contains("refus");
            if status.status.success() {
                Ok(true)
            } else if cluster.log(survivor)[logged..].lines().any(refuses) {
                Ok(false)
            } else {
                Err(text(&status))
            }
        });
        if is_whole {
            break;
        }
    }
    it.finish();
}

/// "Back up"; returns the copy.
fn back_up(it: &mut Scenario, node: usize) -> PathBuf {
    let copy = it.cluster.folder().join("copy");
    wait_status(it, node);
    it.cluster.stop(&[node]);
    copy_directory(&it.cluster.data(node), &copy);
    it.cluster.start(node);
    wait_status(it, node);
    copy
}

fn put_back(it: &Scenario, copy: &Path, node: usize) {
    it.cluster.wipe(node);
    copy_directory(copy, &it.cluster.data(node));
}

/// "Back up", and "Restore one node from its own copy".
pub(crate) fn back_up_and_restore_one_node(variation: Variation) {
    let mut it = started(variation);
    let node = it.target();
    let copy = back_up(&mut it, node);
    it.wait_served();
    let mark = it.mark();
    it.cluster.kill(&[node]);
    put_back(&it, &copy, node);
    it.cluster.recover(node, &["rejoin"]);
    it.cluster.start(node);
    it.assert_holds(node, &mark);
    wait_status(&mut it, node);
    it.finish();
}

/// "Back up", and "Restore a cluster from the copy of one node".
pub(crate) fn restore_a_cluster(variation: Variation) {
    let mut it = started(variation);
    let node = it.target();
    let mark = it.mark_flushed(&[node]);
    let copy = back_up(&mut it, node);
    it.wait_served();
    it.cluster.stop_all();
    it.permit_any_loss(&mark);
    let others = it.others(&[node]);
    others.iter().for_each(|other| it.cluster.wipe(*other));
    put_back(&it, &copy, node);
    it.cluster.recover(node, &["force-lead"]);
    it.cluster.start(node);
    it.cluster.start_each(&others);
    wait_status(&mut it, node);
    it.finish();
}

fn single_node(variation: Variation) -> Scenario {
    let nodes = 1;
    Scenario::start(Variation { nodes, ..variation })
}

/// "Back up", and the restore of a node without clustering.
pub(crate) fn restore_a_single_node(variation: Variation) {
    let mut it = single_node(variation);
    let mark = it.mark();
    let copy = back_up(&mut it, 0);
    it.wait_served();
    it.cluster.stop_all();
    it.permit_any_loss(&mark);
    put_back(&it, &copy, 0);
    it.cluster.start(0);
    it.finish();
}

/// "A partition directory is missing", on a single node: one partition of each policy is put back,
/// and the loss of the other is accepted.
pub(crate) fn accept_a_missing_directory_on_a_single_node(variation: Variation) {
    let mut it = single_node(variation);
    it.load.stop();
    it.write(0);
    it.cluster.stop_all();
    let (partitions, data) = (it.load.partitions.clone(), it.cluster.data(0));
    let away = |name: &dyn ToString| data.with_file_name(name.to_string().replace('/', "-"));
    for partition in partitions.iter() {
        fs::rename(data.join(&partition.directory), away(partition)).expect("a directory");
    }
    it.cluster.start(0);
    it.cluster.renew_token(0);
    wait_unready(&mut it.cluster, 0, &["directory_missing"]);
    for told in [it.cluster.log(0), text(&it.cluster.status(0))] {
        assert!(told.contains("recover force-lead"), "no advice: {told}");
    }
    let mut raw = it.cluster.raw(0);
    for partition in partitions.iter() {
        let polled = raw.poll(STREAM, partition.topic, partition.id, 0, 1);
        assert!(is_try_again(&polled), "{partition}: {polled:?}");
        let stored = raw.consumer_offset(STREAM, partition.topic, partition.id);
        assert!(is_try_again(&stored), "{partition}: {stored:?}");
    }
    // Streams are created meanwhile, and no message is accepted.
    let before = it.load.progress();
    it.load.start();
    it.cluster.wait("five new streams", |_| {
        let created = it.load.progress()[partitions.len()] - before[partitions.len()];
        (created >= 5).then_some(()).ok_or(format!("{created}"))
    });
    it.load.stop();
    let count = partitions.len();
    assert_eq!(it.load.progress()[..count], before[..count], "batches");

    it.cluster.stop_all();
    for partition in partitions.iter() {
        if partition.id == 0 {
            fs::rename(away(partition), data.join(&partition.directory)).expect("its place");
        } else {
            it.cluster.recover(0, &["force-lead", &partition.group()]);
        }
    }
    // The second start shows that the new offsets are durable.
    for _ in 0..2 {
        it.cluster.start(0);
        it.cluster.wait_status(0);
        // The ledger refuses an offset that is not above all earlier ones.
        it.write(0);
        it.cluster.kill(&[0]);
    }
    it.cluster.start(0);
    it.cluster.wait_status(0);
    let mut raw = it.cluster.raw(0);
    for partition in partitions.iter() {
        if partition.id == 0 {
            partition.check(&partition.read(&mut raw, 0).expect("a poll"));
        } else {
            let last = partition
                .read(&mut raw, partition.end() - 5)
                .expect("a poll");
            assert_eq!(last.len(), 5, "the last batch of {partition}");
        }
    }
}

/// "A disk is full": the others serve meanwhile, and the node needs no restart.
pub(crate) fn free_a_full_disk(variation: Variation) {
    let mut it = started(variation);
    let limit = fill_segments(&mut it);
    let node = it.target();
    it.cluster.limit_file_size(node, Some(limit));
    wait_unready(&mut it.cluster, node, &["disk_full"]);
    it.wait_served();
    it.cluster.limit_file_size(node, None);
    wait_status(&mut it, node);
    it.finish();
}
