//! Measures scenarios of the tests: failover under official clients, a resize, and the refill of an
//! empty node. The server is `BIPLANE_TEST_PROGRAM`, or else the one of this build.

mod catch_up;
mod pauses;
mod resize;

#[allow(dead_code, reason = "shared with the tests of a resize")]
#[path = "../../tests/resize/applications.rs"]
mod applications;
#[allow(dead_code, reason = "shared with the tests of backups")]
#[path = "../../tests/backup"]
mod backup {
    pub(crate) mod site;
}
#[path = "../../tests/official_client/balancer.rs"]
mod balancer;
#[path = "../../tests/resize/ledger.rs"]
mod ledger;
#[path = "../../tests/catch_up/figures.rs"]
mod refill;
#[allow(dead_code, reason = "shared with the tests of catch-up")]
#[path = "../../tests/catch_up/scene.rs"]
mod scene;
#[path = "../../tests/official_client/site.rs"]
mod site;
#[allow(dead_code, reason = "shared with the tests of a resize")]
#[path = "../../tests/resize/steps.rs"]
mod steps;
#[allow(dead_code, reason = "shared with all tests")]
#[path = "../../tests/support/mod.rs"]
mod support;

use clap::{Parser, Subcommand, value_parser};

#[derive(Parser)]
#[command(name = "scenarios")]
struct Arguments {
    #[command(subcommand)]
    measurement: Option<Measurement>,
    /// Passed by `cargo bench`
    #[arg(long, global = true, hide = true)]
    bench: bool,
}

#[derive(Subcommand)]
enum Measurement {
    /// Pauses of official clients when the primary fails; takes seven minutes and needs haproxy
    Pauses,
    /// Pause of a resize, and a standby after the loss of a site; `scripts/resize --bench` runs it
    Resize { megabytes: u64 },
    /// Refill of an empty node, against the rates of the loopback and the disk
    CatchUp {
        #[arg(value_parser = value_parser!(u64).range(refill::MEGABYTES..))]
        megabytes: u64,
    },
}

fn main() {
    match Arguments::parse().measurement {
        Some(Measurement::Pauses) => pauses::failover_as_applications_see_it(),
        Some(Measurement::Resize { megabytes }) => {
            resize::the_pause_of_a_resize_and_the_loss_of_a_site(megabytes);
        }
        Some(Measurement::CatchUp { megabytes }) => catch_up::measure(megabytes),
        // A plain `cargo bench` of the workspace names none.
        None => println!("scenarios: name a measurement; see --help"),
    }
}
