//! The part of [`Options`] that says how the nodes of a run are set up and operated. It is drawn
//! after the rest has been set, because some draws depend on it.

use biplane_server_core::SHARDS_MAX;

use super::Options;
use crate::disk::Speed;
use crate::prng::Streams;
use crate::time::MILLISECOND;
use crate::wire::Narrow;

/// No batch of the workloads has more messages, as no request has more than a real lease.
const JUMP_MIN: u64 = 20;

/// How many shards the nodes of a run have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sharding {
    Fixed(usize),
    /// Another number at every start.
    Drawn,
}

/// A setting that one start of a node has wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Slip {
    /// Another root password.
    RootPassword,
    /// Another key for messages.
    Key,
    /// A roster of so many nodes.
    Roster(u8),
}

/// The wrong folders on which the operator starts nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mixup {
    /// All nodes lack their volumes.
    Empty,
    /// All nodes have those of another cluster.
    Foreign,
    /// The new disk of one node has the partitions of another cluster.
    Partitions,
}

/// How the nodes of a run are set up and operated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Variation {
    pub(crate) sharding: Sharding,
    /// The depth of the partitions' prepare queues.
    pub(crate) queue_depth: Option<usize>,
    /// A memory budget that the load fills, in bytes.
    pub(crate) budget: Option<usize>,
    /// Offsets that a single node reserves ahead; `None` leaves the server's default.
    pub(crate) lease: Option<u64>,
    /// The same for the replicas of a cluster, which jump by so many.
    pub(crate) jump: Option<u64>,
    /// Ticks for which flushes are deferred, with the tail log always in use; `None` varies by
    /// start.
    pub(crate) hold_ticks: Option<u64>,
    /// The size from which batches are placed in their segments; `None` varies by start.
    pub(crate) placed_bytes_min: Option<usize>,
    pub(crate) has_cipher: bool,
    /// Most starts of the last node pin the feature level at 1, so it rises late or never.
    pub(crate) pins_level: bool,
    /// A batch of the core may span several inputs.
    pub(crate) has_batches: bool,
    /// Whether nodes scrub their files. Otherwise polls and transfers find the damage first.
    pub(crate) has_scrub: bool,
    pub(crate) has_operator: bool,
    /// Whether `cluster.front` is set. No seed draws it, because the clients reach every node.
    pub(crate) has_front: bool,
    /// Whether a majority of empty nodes may form the cluster.
    pub(crate) boots_with_majority: bool,
    /// Backups, evictions and logins as over HTTP.
    pub(crate) has_tools: bool,
    /// Orders of `biplane recover`, damaged redo files, and power cuts during a boot.
    pub(crate) has_recovery: bool,
    /// Clocks that jump, disks that hang, drains, and wrong root passwords, one node at a time.
    pub(crate) has_node_faults: bool,
    /// Clients of protocol 0.12, beside those of 0.11.
    pub(crate) v12_clients: usize,
    /// Their frames that break a link, and as many that stall one, in parts of a million.
    pub(crate) link_fault_parts: u32,
    /// Those clients also make conditional writes.
    pub(crate) has_conditional_writes: bool,
    /// In a run with `upkeep`, topics turn strict retention on and off.
    pub(crate) has_strict_retention: bool,
    /// Clients convert `replicated` topics to `persisted`.
    pub(crate) has_conversions: bool,
    /// Most starts have `partition.compress`, and all disks have the faults of compressed files.
    pub(crate) has_compression: bool,
    /// Most topics spread their primaries.
    pub(crate) has_spread: bool,
    /// Node reports replace idle heartbeats, as on nodes with many partitions.
    pub(crate) coalesces_heartbeats: bool,
    /// Bytes a second of every link between nodes; `None` for links without a rate and a scheduler.
    pub(crate) link_rate: Option<u64>,
    /// The links that have only a part of that rate.
    pub(crate) narrow: Option<Narrow>,
    /// The speed of every disk; `None` for disks without a rate and a scheduler.
    pub(crate) disk_speed: Option<Speed>,
    /// Nodes start a few seconds before their ticks pass 2^32, as after 497 days.
    pub(crate) is_aged: bool,
    /// The wrong folders on which the operator starts nodes once, when the cluster is idle.
    pub(crate) mixup: Option<Mixup>,
    /// The cluster has the default name, so its nodes open what `biplane restore` writes.
    pub(crate) is_named: bool,
    /// A setting that one start of one node has wrong.
    pub(crate) slip: Option<Slip>,
}

impl Default for Variation {
    fn default() -> Self {
        Self {
            sharding: Sharding::Fixed(1),
            queue_depth: None,
            budget: None,
            // The lease is short, so that a run has to renew it.
            lease: Some(64),
            jump: None,
            hold_ticks: None,
            placed_bytes_min: None,
            has_cipher: false,
            pins_level: false,
            has_batches: false,
            has_scrub: false,
            has_operator: false,
            has_front: false,
            boots_with_majority: false,
            has_tools: false,
            has_recovery: false,
            has_node_faults: false,
            v12_clients: 0,
            link_fault_parts: 0,
            has_conditional_writes: false,
            has_strict_retention: false,
            has_conversions: false,
            has_compression: false,
            has_spread: false,
            coalesces_heartbeats: false,
            link_rate: None,
            narrow: None,
            disk_speed: None,
            is_aged: false,
            mixup: None,
            is_named: false,
            slip: None,
        }
    }
}

impl Variation {
    /// What the seed draws, and what was set by hand.
    pub(crate) fn of(options: &Options, streams: &Streams) -> Self {
        let mut variation = Self {
            has_scrub: options.faults.rot.is_some() && options.seed.is_multiple_of(2),
            boots_with_majority: options.seed.is_multiple_of(2),
            link_fault_parts: options.network.loss_parts.min(10_000),
            ..Self::default()
        };
        variation.draw(options, streams);
        for (key, value) in options.overrides.iter().filter_map(|it| it.split_once('=')) {
            // `overrides::apply` has refused what does not fit.
            let _ = variation.set(key, value);
        }
        variation
    }

    fn draw(&mut self, options: &Options, streams: &Streams) {
        let chance = |label, parts| streams.stream(label).chance(parts);
        self.has_operator = options.faults.stop.is_some() && chance("options/operator", 500_000);
        let mixups = [Mixup::Empty, Mixup::Foreign, Mixup::Partitions];
        let mixup = mixups.get(streams.stream("options/mixup").index(4 * mixups.len()));
        self.mixup = mixup.copied().filter(|_| self.has_operator);
        self.queue_depth = chance("options/depth", 150_000).then_some(1);
        if chance("options/shards", 500_000) {
            self.sharding = Sharding::Drawn;
        }
        let mut prng = streams.stream("options/node");
        let budget = 1 << prng.between(16, 20);
        self.budget = prng.chance(300_000).then_some(budget);
        self.lease = [Some(8), Some(64), None][prng.index(3)];
        self.has_cipher = prng.chance(250_000);
        self.has_batches = prng.chance(500_000);
        self.has_tools = prng.chance(300_000);
        self.has_recovery = prng.chance(300_000) && options.faults.crash.is_some();
        self.has_node_faults = prng.chance(300_000);
        self.v12_clients = streams.stream("options/v12").weighted(&[5, 2, 2, 1]);
        self.jump = [Some(JUMP_MIN), Some(100), None][streams.stream("options/jump").index(3)];
        self.has_conditional_writes = chance("options/conditional", 300_000);
        self.has_strict_retention = chance("options/strict", 400_000);
        self.has_conversions = chance("options/convert", 300_000);
        self.has_compression = chance("options/compress", 250_000);
        self.has_spread = chance("options/spread", 150_000);
        self.pins_level = chance("options/hold", 300_000);
        self.is_aged = chance("options/aged", 150_000);
        self.coalesces_heartbeats = chance("options/vouch", 250_000);
        let mut prng = streams.stream("options/rate");
        let rate = 1 << prng.between(19, 25);
        self.link_rate = prng.chance(400_000).then_some(rate);
        let mut prng = streams.stream("options/narrow");
        self.narrow = prng
            .chance(500_000)
            .then(|| Narrow::drawn(options.replicas, &mut prng));
        let mut prng = streams.stream("options/device");
        self.disk_speed = prng.chance(300_000).then(|| Speed::drawn(&mut prng));
    }

    /// Applies a setting; false for a key that is not one of these options.
    pub(crate) fn set(&mut self, key: &str, value: &str) -> Result<bool, String> {
        let number = |low: usize, high: usize| {
            let number = value.parse().ok().filter(|it| (low..=high).contains(it));
            number.ok_or(format!("{key} is {low} to {high}"))
        };
        let truth = || {
            value
                .parse()
                .map_err(|_| format!("{value} is not true or false"))
        };
        match key {
            "shards" => {
                self.sharding = match number(0, SHARDS_MAX)? {
                    0 => Sharding::Drawn,
                    count => Sharding::Fixed(count),
                };
            }
            "plain" if truth()? => *self = Self::default(),
            "plain" => {}
            "depth" => self.queue_depth = Some(number(1, 127)?),
            "budget" => self.budget = Some(number(0, 1 << 20)? << 10).filter(|it| *it > 0),
            "rate" => {
                self.link_rate = Some((number(0, 1 << 24)? as u64) << 10).filter(|rate| *rate > 0)
            }
            "narrow" => self.narrow = Narrow::first_backup(number(1, 1 << 10)? as u64),
            "synctime" => {
                let time = number(0, 1_000)? as u64 * MILLISECOND;
                self.disk_speed = (time > 0).then(|| Speed::with_sync_time(time));
            }
            "syncfs" => {
                let can_share = truth()?;
                if let Some(speed) = &mut self.disk_speed {
                    speed.can_share = can_share;
                }
            }
            "lease" => self.lease = Some(number(1, 1 << 20)? as u64),
            "jump" => self.jump = Some(number(JUMP_MIN as usize, 2_000_000)? as u64),
            "placed" => self.placed_bytes_min = Some(number(0, 1 << 30)?),
            "heldfor" => self.hold_ticks = Some(number(0, 1 << 20)? as u64),
            "v12" => self.v12_clients = number(0, 64)?,
            "linkfaults" => self.link_fault_parts = number(0, 1_000_000)? as u32,
            "conditional" => self.has_conditional_writes = truth()?,
            "strict" => self.has_strict_retention = truth()?,
            "convert" => self.has_conversions = truth()?,
            "compress" => self.has_compression = truth()?,
            "spread" => self.has_spread = truth()?,
            "hold" => self.pins_level = truth()?,
            "aged" => self.is_aged = truth()?,
            "vouch" => self.coalesces_heartbeats = truth()?,
            "cipher" => self.has_cipher = truth()?,
            "batches" => self.has_batches = truth()?,
            "majority" => self.boots_with_majority = truth()?,
            "named" => self.is_named = truth()?,
            "front" => self.has_front = truth()?,
            "operator" => self.has_operator = truth()?,
            "mixup" => {
                self.mixup = match value {
                    "none" => None,
                    "empty" => Some(Mixup::Empty),
                    "foreign" => Some(Mixup::Foreign),
                    "partitions" => Some(Mixup::Partitions),
                    _ => return Err(format!("{key} is none, empty, foreign or partitions")),
                };
            }
            "tools" => self.has_tools = truth()?,
            "recovery" => self.has_recovery = truth()?,
            "mishaps" => self.has_node_faults = truth()?,
            _ => return Ok(false),
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Profile;
    use crate::overrides::apply;

    #[test]
    fn small_seeds_draw_each_option_and_a_setting_wins() {
        let of = |seed, settings: &[&str]| {
            let mut options = Options::drawn(seed, Profile::Crash);
            for setting in settings {
                apply(&mut options, setting).expect("a setting");
            }
            Variation::of(&options, &Streams::new(seed))
        };
        let seeds = 1..=200;
        let has = |test: fn(Variation) -> bool| {
            let count = seeds.clone().filter(|seed| test(of(*seed, &[]))).count();
            assert!((20..180).contains(&count), "{count} of 200");
        };
        has(|it| it.budget.is_some());
        has(|it| it.lease.is_none());
        has(|variation| variation.jump.is_some());
        has(|it| it.has_cipher);
        has(|variation| variation.pins_level);
        has(|it| it.sharding == Sharding::Drawn);
        has(|it| it.has_batches);
        has(|it| it.has_tools);
        has(|it| it.v12_clients > 0);
        has(|it| it.v12_clients > 0 && it.has_conditional_writes);
        has(|it| it.has_strict_retention);
        has(|it| it.has_conversions);
        has(|it| it.has_compression);
        has(|it| it.coalesces_heartbeats);
        has(|variation| variation.link_rate.is_some());
        has(|variation| variation.link_rate.is_some() && variation.narrow.is_some());
        has(|variation| variation.disk_speed.is_some());
        has(|it| it.has_recovery);
        has(|it| it.has_node_faults);
        for seed in seeds.clone() {
            let set = of(seed, &["budget=64", "cipher=true", "cipher=false"]);
            assert_eq!((set.budget, set.has_cipher), (Some(64 << 10), false));
        }
    }
}
