//! The files of real nodes beside the table of file kinds. The simulator damages the files of the
//! node's core; the tests here add those that only a real process has.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use biplane_server::core::file_kinds::{FILE_KINDS, FileKind, Role};

use super::site::{Site, TOPICS, assert_says, files, program, succeeds};
use crate::support::deployment::{Deployment, LOG_FILES, Listener, Setup};

const KEY: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";

/// Nodes with all listeners, log files and encryption. None runs yet.
fn site_with_all_files(nodes: usize) -> Site {
    let mut site = Site::new(nodes);
    site.cluster = Deployment::new(Setup {
        listeners: Listener::ALL,
        sections: LOG_FILES.into(),
        ..Setup::new(nodes)
    });
    site.cluster.set_all("IGGY_ENCRYPTION_ENABLED", "true");
    site.cluster.set_all("IGGY_ENCRYPTION_KEY", KEY);
    site
}

fn fill(site: &mut Site) {
    site.start();
    site.create_topics();
    for topic in TOPICS {
        site.send((topic, 0), 2, 100);
        site.purge(topic);
        site.send((topic, 0), 5, 100);
        site.store_offset(topic, 3);
    }
}

/// The files below `data` by their relative paths. Each must be of a known kind.
fn classified(data: &Path) -> BTreeMap<String, (Role, Vec<u8>)> {
    let classify = |(path, bytes): (PathBuf, Vec<u8>)| {
        let name = path.strip_prefix(data).unwrap().to_str().unwrap();
        let kind = FileKind::of(name).unwrap_or_else(|| panic!("the table lacks {name}"));
        (name.to_owned(), (kind.role, bytes))
    };
    files(data).into_iter().map(classify).collect()
}

#[test]
fn the_storage_reference_shows_the_table_of_file_kinds() {
    let row = |kind: &FileKind| {
        let names = kind.pattern.replace(' ', "`, `");
        let (damage, absence, recovery) = (kind.damage, kind.absence, kind.recovery);
        format!("| `{names}` | {damage} | {absence} | {recovery} |\n")
    };
    let table = format!("|---|\n{}\n", String::from_iter(FILE_KINDS.iter().map(row)));
    let page = include_str!("../../../docs/protocol/storage.md");
    assert!(page.contains(&table), "storage.md needs:\n{table}");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_cluster_has_only_known_files_and_needs_nothing_from_its_runtime_folder() {
    let mut site = site_with_all_files(3);
    fill(&mut site);
    succeeds(&mut site.backup(&site.path("backup")));
    let primary = site.cluster.primary();
    let content = site.content(primary);
    site.cluster.stop_all();
    for node in 0..3 {
        let data = site.cluster.data(node);
        classified(&data);
        for path in files(&data.join("runtime")).into_keys() {
            fs::remove_file(path).unwrap();
        }
    }
    site.start();
    site.assert_holds(&content);
    for node in 0..3 {
        let log = site.cluster.log(node);
        assert!(
            !log.contains("older release") && !log.contains("may have been lost"),
            "{log}"
        );
    }
    site.cluster.kill_all();
    (0..3).for_each(|node| drop(classified(&site.cluster.data(node))));
    let restored = Site::new(3);
    succeeds(&mut restored.restore(0, &site.path("backup")));
    classified(&restored.cluster.data(0));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_restored_node_starts_whole_or_names_any_damaged_file_outside_its_logs() {
    let mut source = site_with_all_files(1);
    fill(&mut source);
    let content = source.content(0);
    source.cluster.stop_all();
    let mut site = site_with_all_files(1);
    let data = site.cluster.data(0);
    succeeds(&mut site.restore(0, &source.cluster.data(0)));
    site.start();
    site.cluster.kill_all();
    // The reserve is large, and nothing reads it.
    fs::write(data.join("reserve.space"), "unread").unwrap();
    let intact = classified(&data);

    let is_real_only = |name: &str, role| {
        matches!(role, Role::Setting | Role::Derived | Role::Scratch)
            && !name.starts_with("streams/")
            && !name.starts_with("reserve.inodes/")
    };
    for (name, (_, bytes)) in intact.iter().filter(|(name, it)| is_real_only(name, it.0)) {
        let mut versions = vec![None];
        if !bytes.is_empty() {
            let middle = bytes.len() / 2;
            let mut flipped = bytes.clone();
            flipped[middle] ^= 2;
            versions.extend([Some(Vec::new()), Some(bytes[..middle].to_vec())]);
            versions.push(Some(flipped));
        }
        for version in versions {
            println!("{name} with {:?} bytes", version.as_ref().map(Vec::len));
            fs::remove_dir_all(&data).unwrap();
            for (other, (_, bytes)) in &intact {
                let bytes = if other == name {
                    version.as_ref()
                } else {
                    Some(bytes)
                };
                fs::create_dir_all(data.join(other).parent().unwrap()).unwrap();
                bytes.inspect(|bytes| fs::write(data.join(other), bytes).unwrap());
            }
            let verified = program("verify", &data).output().unwrap();
            assert!(
                matches!(verified.status.code(), Some(0 | 3)),
                "{verified:?}"
            );
            if starts(&mut site.cluster) {
                site.renew_token();
                site.assert_holds(&content);
                site.cluster.kill_all();
            } else {
                assert_says(site.cluster.log(0).trim().lines().last().unwrap(), name);
            }
        }
    }
}

/// Whether the single node becomes ready; otherwise it has exited.
fn starts(cluster: &mut Deployment) -> bool {
    cluster.start(0);
    crate::support::wait_until(
        "a start or an exit",
        crate::support::deployment::LIMIT,
        || {
            if cluster.reap(0).is_some() {
                return Ok(false);
            }
            let answer = cluster.get(0, "/health/ready", None)?;
            (answer.status == 200).then_some(true).ok_or(answer.text())
        },
    )
}
