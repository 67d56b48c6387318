//! Sources remove messages only through one interface, and the protocol pages list its reasons.

use crate::tidy::{code_of, files, is_test, read, report, root};

const INTERFACE: &str = "partition-plane/src/format/removal.rs";
const ACTS: [&str; 6] = [
    "DiskOp::Remove",
    "DiskOp::Truncate",
    "DiskOp::Rename",
    "fs::remove_",
    "fs::rename",
    "set_len(",
];

/// The other sources that may name such an act.
const OTHERS: &[&str] = &[
    // They execute requests, and `--fresh`.
    "journal/src/blocking_disk.rs",
    "journal/src/memory_disk",
    "server/src/driver/storage/",
    // Its own tests move a stand-in for `/sys`.
    "server/src/driver/os/platform/linux/cache_id.rs",
    // It orders them.
    "server/core/src/disk/scheduler.rs",
    // The uncommitted or torn tail of a log.
    "journal/src/wal/work.rs",
    // Redo files, once their writes are synced in place.
    "journal/src/group_commit",
    // Marks and orders; damaged metadata and redo files.
    "metadata-plane/src/plane/recovery_mark.rs",
    "metadata-plane/src/plane/open.rs",
    "server/core/src/agreement/small_file.rs",
    "server/core/src/boot",
    // Temporary files, a key, and the server's own logs.
    "server/src/driver/connection/quic_reset.rs",
    "server/src/driver/observe/files.rs",
    "server/src/driver/os/atomic_file.rs",
    "server/src/tools/files.rs",
    // What these commands have made themselves.
    "server/src/tools/archive",
    "server/src/tools/bench/",
    "server/src/tools/commands/login.rs",
    "server/src/tools/connect/home.rs",
    "server/src/tools/init/output.rs",
    "server/src/tools/recover/adopt.rs",
    "server/src/tools/store/folder.rs",
    "server/src/tools/restore/sweep.rs",
    "server/src/tools/restore/target.rs",
];

#[test]
fn nothing_is_removed_outside_the_interface() {
    let mut problems = Vec::new();
    for file in files(&root(), &[".rs"]) {
        let relative = file.strip_prefix(root()).unwrap();
        let name = relative.to_string_lossy();
        let is_shipped = name.split('/').any(|part| part == "src")
            && !name.starts_with("simulator/")
            && !is_test(relative);
        let may = name == INTERFACE || OTHERS.iter().any(|other| name.starts_with(other));
        if is_shipped && !may {
            let text = read(&file);
            let acts = text
                .lines()
                .filter(|line| ACTS.iter().any(|act| code_of(line).contains(act)));
            problems.extend(acts.map(|line| format!("{name}: {line}")));
        }
    }
    report(&problems);
}

#[test]
fn the_table_has_every_reason_and_no_other() {
    let source = read(&root().join(INTERFACE));
    let reasons: Vec<_> = source
        .lines()
        .skip_while(|line| !line.contains("enum RemovalReason"))
        .take_while(|line| *line != "}")
        .filter_map(|line| code_of(line).trim().strip_suffix(','))
        .collect();
    let page = read(&root().join("docs/protocol/removal.md"));
    let rows: Vec<_> = page
        .lines()
        .filter_map(|line| line.strip_prefix("| `")?.split('`').next())
        .collect();
    assert!(!reasons.is_empty());
    assert_eq!(rows, reasons);
}
