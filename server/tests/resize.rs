//! "Resize a cluster" of docs/reference/standbys.md, under official clients that are never
//! replaced.

mod applications;
mod kills;
mod slips;
mod steps;
mod traffic;

use self::applications::{Applications, Commits, Protocol};
use self::steps::{Resize, cluster};
use crate::support::checker::Duplicates;
use crate::support::deployment::{Deployment, Setup};
use crate::support::{Random, seed};

/// What differs between the tours.
struct Tour<'a> {
    sizes: &'a [usize],
    /// The setup of the first cluster.
    setup: Setup,
    protocols: &'a [Protocol],
    /// How many nodes, at most, take the addresses of old ones. The applications know the first.
    hosts_kept: usize,
    commits: Commits,
    duplicates: Duplicates,
}

impl Tour<'_> {
    /// With the server's own timers.
    fn whole() -> Self {
        Self {
            sizes: &[3, 5, 1],
            setup: Setup {
                timers: "",
                ..Setup::new(1)
            },
            protocols: &Protocol::BOTH,
            hosts_kept: 1,
            commits: Commits::ByDefault,
            duplicates: Duplicates::Forbidden,
        }
    }

    fn run(self, mut steps: impl FnMut(&mut Resize, &Applications)) {
        let mut old: Deployment = cluster(self.setup.clone(), None);
        old.start_all();
        old.wait_all_ready();
        let applications = Applications::start(
            old.address(0),
            self.protocols,
            self.commits,
            self.duplicates,
        );
        applications.wait_for_retention(&mut old);
        for &nodes in self.sizes {
            println!("== from {} to {nodes}", old.len());
            let setup = Setup {
                nodes,
                ..self.setup.clone()
            };
            let mut resize = Resize::new(old, setup, self.hosts_kept);
            steps(&mut resize, &applications);
            applications.go_on();
            applications.assert_held_by(&mut resize.new);
            resize.assert_encrypted();
            old = resize.new;
            applications.wait_for_retention(&mut old);
        }
        applications.traffic().assert_no_violation();
    }
}

fn by_the_book(resize: &mut Resize, applications: &Applications) {
    resize.follow();
    applications.go_on();
    resize.change_over();
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn one_node_becomes_three_under_running_applications() {
    let tour = Tour {
        sizes: &[3],
        setup: Setup::new(1),
        protocols: &[Protocol::Old],
        ..Tour::whole()
    };
    tour.run(by_the_book);
}

#[test]
#[ignore = "needs the client of protocol 0.12: scripts/resize"]
fn applications_move_to_other_hosts() {
    Tour::whole().run(by_the_book);
}

#[test]
#[ignore = "takes minutes: scripts/resize"]
fn every_program_is_killed_at_every_step() {
    let mut random = Random::new(seed("every_program_is_killed_at_every_step"));
    let tour = Tour {
        hosts_kept: usize::MAX,
        // A killed node may have stored an offset for a reply that it never sent.
        commits: Commits::AfterEachMessage,
        duplicates: Duplicates::Permitted,
        ..Tour::whole()
    };
    tour.run(|resize, applications| kills::at_each_step(resize, applications, &mut random));
}

#[test]
#[ignore = "takes minutes: scripts/resize"]
fn each_slip_is_refused_or_harmless() {
    let tour = Tour {
        hosts_kept: usize::MAX,
        ..Tour::whole()
    };
    tour.run(slips::at_each_step);
}
