//! `memory`: three nodes with a budget of 256 MiB under the load of the tests of limits. That load
//! fails when an acknowledged message is lost, or when a node stays at 128 MiB or more afterwards.

use std::time::Duration;

use clap::Args;

use crate::limits::load::Load;
use crate::limits::nodes::MIB;
use crate::report::{Report, Target, per};
use crate::turns::{Bench, Turn, seconds};

#[derive(Args)]
pub(crate) struct Memory {
    /// Freeze a backup for this long under the load, so that it has to catch up
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    freeze: Option<Duration>,
}

impl Memory {
    pub(super) fn run(&self, bench: &mut Bench) {
        bench.row("memory", 1, &[], |turn| self.turn(turn));
    }

    fn turn(&self, turn: &Turn<'_>) -> Report {
        let load = Load {
            program: turn.program(),
            budget: 256 * MIB,
            producers: 16,
            partitions: 64,
            pollers: 20,
            strangers: 50,
            duration: turn.window(120),
            batches_min: 64,
            freeze: self.freeze.unwrap_or_default(),
        };
        let mut report = Report::default();
        for (node, resident) in load.run(128 * MIB).iter().enumerate() {
            let name = format!("peak of node {node}, MiB");
            report = report.check(&name, per(resident.peak, MIB), Target::AtMost(384.0));
        }
        report
    }
}
