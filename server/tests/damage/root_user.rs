//! Damage to the root user's file is told from its replacement.

use std::fs;
use std::path::Path;

use crate::backup::site::{Site, assert_says, ends_with, program, succeeds};

const FILE: &str = "metadata/root.user";

/// Changes the name, the salt and the digest in turn, each so that the file keeps its form.
fn expect_damage_to_be_found(data: &Path, mut also: impl FnMut()) {
    let intact = fs::read(data.join(FILE)).unwrap();
    let digest = intact.iter().rposition(|byte| *byte == b'$').unwrap();
    for position in [0, digest - 5, digest + 5] {
        let mut damaged = intact.clone();
        damaged[position] = if intact[position] == b'b' { b'c' } else { b'b' };
        fs::write(data.join(FILE), damaged).unwrap();
        assert_says(&ends_with(3, &mut program("verify", data)), FILE);
        also();
    }
    fs::write(data.join(FILE), intact).unwrap();
}

#[test]
fn a_changed_byte_is_damage_and_a_copy_from_another_node_is_not() {
    let [mut site, other] = [(); 2].map(|()| {
        let mut site = Site::new(1);
        site.start();
        site.cluster.stop_all();
        site
    });
    let data = site.cluster.data(0);
    expect_damage_to_be_found(&data, || {
        site.cluster.start(0);
        assert_eq!(site.cluster.wait_exit(0).code(), Some(1));
    });

    fs::copy(other.cluster.data(0).join(FILE), data.join(FILE)).unwrap();
    succeeds(&mut program("verify", &data));
    site.start();
    site.cluster.stop_all();
    expect_damage_to_be_found(&data, || {});

    let restored = Site::new(1);
    succeeds(&mut restored.restore(0, &data));
    expect_damage_to_be_found(&restored.cluster.data(0), || {});
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_root_user_that_an_empty_node_adopts_has_checksums_at_once() {
    let mut site = Site::with_topics(3);
    site.cluster.kill(&[2]);
    site.cluster.wipe(2);
    site.cluster.start(2);
    site.cluster.wait_all_ready();
    site.cluster.stop_all();
    expect_damage_to_be_found(&site.cluster.data(2), || {});
}
