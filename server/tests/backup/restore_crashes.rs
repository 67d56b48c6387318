//! A restore that is killed, or loses power, before each of its changes of the disk.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::compressed::{COMPRESS, ending_with};
use super::compressed_folders::{SEGMENT, SETTING, record_format};
use super::power::Power;
use super::site::{Site, TOPICS, program, succeeds};
use super::standby::{assert_equal, back_up, finish};
use super::standby_alone::{plain_restore, standby_at};
use crate::support::dev_cluster::text;
use crate::support::sample::{extent, sample};

struct Crashes {
    power: Power,
    target: Site,
    /// How many crashes have left both forms of a segment.
    with_both_forms: usize,
}

impl Crashes {
    fn of(target: Site) -> Self {
        Self {
            power: Power::new(),
            target,
            with_both_forms: 0,
        }
    }

    fn powered(&self, mut restore: Command, compress: bool) -> Command {
        restore.envs(self.power.variables(&self.target.cluster.data(0)));
        restore.env(SETTING, compress.to_string());
        restore
    }

    /// Runs a restore that compresses, and ends it before this change. Returns false if it has
    /// fewer changes.
    fn crash(&mut self, restore: Command, change: usize, cuts_power: bool) -> bool {
        let data = self.target.cluster.data(0);
        let mut restore = self.powered(restore, true);
        let output = restore.envs(self.power.kill_at(change)).output().unwrap();
        if output.status.code().is_some() {
            assert!(output.status.success(), "{}", text(&output));
            return false;
        }
        if !data.exists() {
            return true;
        }
        if cuts_power {
            self.power.cut(&data);
            // The cut has taken the lock file away, as a sign for a node.
            fs::write(data.join("biplane.lock"), "").unwrap();
        }
        let compressed = ending_with(&data, ".zst");
        assert!(compressed.is_empty() || record_format(&data) == "3");
        let has_twin = |path: &Path| path.with_extension("").exists();
        self.with_both_forms += usize::from(compressed.keys().any(|path| has_twin(path)));
        true
    }
}

#[test]
#[ignore = "sampled: scripts/test-thorough"]
fn a_restore_goes_on_after_a_crash_at_any_change() {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    site.send_text((TOPICS[1], 0), 3, SEGMENT);
    succeeds(site.backup(&backup).arg(COMPRESS));
    let plain = plain_restore(&backup);
    let mut crashes = Crashes::of(Site::new(1));
    let data = crashes.target.cluster.data(0);
    // Each change comes with a power cut, after which the setting is off, and with a kill.
    let cases = (0_usize..).flat_map(|change| [(change, true), (change, false)]);
    for (change, cuts_power) in sample(7, cases) {
        println!("change {change}, power cut: {cuts_power}");
        if !crashes.crash(crashes.target.restore(0, &backup), change, cuts_power) {
            break;
        }
        if !data.join("restore.unused").exists() {
            succeeds(&mut crashes.powered(crashes.target.restore(0, &backup), !cuts_power));
        }
        assert_equal(&crashes.target, &plain);
        assert!(cuts_power || ending_with(&data, ".zst").len() == 2);
        fs::remove_dir_all(&data).unwrap();
    }
    // A sample may miss the few changes at which a segment has both forms.
    assert!(crashes.with_both_forms >= extent(0, 1));
}

#[test]
#[ignore = "minutes: scripts/test-long sweeps"]
fn a_standby_keeps_a_generation_through_a_crash_at_any_change() {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    site.send_text((TOPICS[1], 0), 1, SEGMENT);
    site.send_text((TOPICS[1], 0), 1, 100);
    succeeds(site.backup(&backup).args(["--keep", "3"]));
    let first = back_up(|| site.backup(&backup));
    let (at_first, standby) = (plain_restore(&backup), standby_at(&backup, &first));
    // This closes the last segment, so the way back has to expand it.
    site.send_text((TOPICS[1], 0), 2, SEGMENT);
    let second = back_up(|| site.backup(&backup));
    let at_second = plain_restore(&backup);

    let mut crashes = Crashes::of(standby);
    let data = crashes.target.cluster.data(0);
    let to = |crashes: &Crashes, name: &str| finish(&crashes.target, 0, &backup, name);
    succeeds(&mut crashes.powered(to(&crashes, &first), true));
    for change in 0.. {
        let cuts_power = change % 2 == 0;
        let mut has_crashed = false;
        for (name, expected) in [(&second, &at_second), (&first, &at_first)] {
            println!("change {change} on the way to {name}");
            has_crashed |= crashes.crash(to(&crashes, name), change, cuts_power);
            succeeds(&mut program("verify", &data));
            succeeds(&mut crashes.powered(to(&crashes, name), true));
            assert_equal(&crashes.target, expected);
        }
        if !has_crashed {
            break;
        }
    }
    assert!(crashes.with_both_forms > 0);
}
