//! Every program that takes part in a step is killed in it, and started again.

use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use super::applications::Applications;
use super::steps::Resize;
use crate::support::Random;
use crate::support::background::Background;
use crate::support::deployment::Deployment;

/// Milliseconds after its start by which each of the attempts at a command is killed.
const LIFETIMES: [u64; 4] = [20, 60, 150, 400];

fn pause(random: &mut Random, millis_max: u64) {
    sleep(Duration::from_millis(random.between(0, millis_max)));
}

/// Starts these commands together and kills them, several times.
fn interrupt(random: &mut Random, commands: &mut [Command]) {
    for lifetime in LIFETIMES {
        let _running: Vec<Background> = commands.iter_mut().map(Background::start).collect();
        pause(random, lifetime);
    }
}

fn restart(cluster: &mut Deployment, nodes: &[usize]) {
    cluster.kill(nodes);
    cluster.start_each(nodes);
    cluster.wait_all_ready();
}

/// More nodes at once may lose what they have not synced, unless they are frozen.
fn restart_primary(cluster: &mut Deployment) {
    cluster.renew_token(0);
    let primary = cluster.primary();
    restart(cluster, &[primary]);
}

fn restart_all(cluster: &mut Deployment) {
    restart(cluster, &cluster.running());
}

fn interrupt_standbys(resize: &mut Resize, random: &mut Random) {
    for lifetime in LIFETIMES {
        resize.start_standbys();
        pause(random, lifetime);
    }
}

pub(super) fn at_each_step(resize: &mut Resize, applications: &Applications, random: &mut Random) {
    let every = ["--every", resize.interval];
    interrupt(random, &mut [resize.backup_command(&every)]);
    resize.follow();
    interrupt_standbys(resize, random);
    restart_primary(&mut resize.old);
    applications.go_on();
    resize.feed = None;
    interrupt(random, &mut [resize.backup_command(&every)]);

    // The cluster has more than the backup, and its primary dies while it is being frozen.
    applications.go_on();
    let attempt = Background::start(&mut resize.at_old("freeze"));
    pause(random, 100);
    restart_primary(&mut resize.old);
    drop(attempt);
    interrupt(random, &mut [resize.at_old("freeze")]);
    resize.freeze();
    restart_all(&mut resize.old);

    let attempt = Background::start(&mut resize.backup_command(&[]));
    pause(random, 150);
    restart_all(&mut resize.old);
    drop(attempt);
    interrupt(
        random,
        &mut [resize.backup_command(&every), resize.backup_command(&[])],
    );
    interrupt_standbys(resize, random);
    resize.start_feed();
    let name = resize.back_up();

    let finish = |node| resize.restore(&resize.new, node, &["--generation", &name]);
    interrupt(random, &mut Vec::from_iter(resize.new.all().map(finish)));
    resize.standbys.clear();
    resize.finish(&name);
    resize.old.kill_all();

    // Too few to serve, or a single node, which writes before it acknowledges.
    for node in resize.new.all() {
        resize.new.start(node);
        pause(random, 400);
        resize.new.kill(&[node]);
    }
    resize.switch();
    restart_primary(&mut resize.new);
}
