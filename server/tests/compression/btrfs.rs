//! Nodes on Btrfs, whose own compression covers neither direct writes nor preallocated blocks.

use std::path::Path;
use std::process::Command;

use serde_json::json;

use super::scene::payload;
use crate::backup::site::{STREAM, Site, succeeds};
use crate::disks::images::Image;
use crate::operations::first_boot::WAITS_FOR_ALL;
use crate::support::raw_client::send_body;

const SEGMENT_BYTES: u64 = 8 << 20;
const MESSAGES: u64 = 40;

fn used_bytes(folder: &Path) -> u64 {
    succeeds(Command::new("sync").arg("-f").arg(folder));
    let stats = rustix::fs::statvfs(folder).unwrap();
    (stats.f_blocks - stats.f_bfree) * stats.f_frsize
}

#[test]
#[ignore = "needs root and btrfs-progs: scripts/test-long disks"]
fn a_compressed_folder_compresses_refilled_and_preallocated_segments_and_keeps_its_reserve() {
    for (program, flags) in [
        ("mount", &["-o", "remount,compress-force=zstd:1"][..]),
        ("chattr", &["+c"]),
    ] {
        let mut site = Site::new(3);
        let _image = Image::mount("btrfs", 400, &site, 2);
        let folder = site.cluster.data(2);
        succeeds(Command::new(program).args(flags).arg(&folder));
        let empty = used_bytes(&folder);
        // The third node then needs a state transfer.
        site.cluster
            .set_all("IGGY_PARTITION_EVICTED_RING_CAPACITY", "1");
        site.cluster.set_all(WAITS_FOR_ALL, "false");
        site.cluster.start_each(&[0, 1]);
        site.cluster.wait_all_ready();
        site.renew_token();
        site.call("POST", "/streams", json!({ "name": STREAM }));
        let options = json!({ "segment_size": SEGMENT_BYTES, "preallocate_segments": true });
        let topic = json!({ "name": "events", "partitions_count": 1, "options": options });
        site.call("POST", &format!("/streams/{STREAM}/topics"), topic);
        let send = |site: &mut Site| {
            for number in 0..MESSAGES {
                let body = payload(number).repeat(8);
                site.send_body(&send_body(STREAM, "events", 0, 0, &body));
            }
        };
        send(&mut site);
        site.cluster.start(2);
        site.cluster.wait_all_ready();
        send(&mut site);
        let plain = 2 * MESSAGES * (512 << 10);
        site.cluster.wait("all messages", |cluster| {
            let bytes = cluster.metric(2, "biplane_message_bytes")? as u64;
            (bytes >= plain).then_some(()).ok_or(bytes.to_string())
        });
        site.cluster.stop_all();
        let reserve = std::fs::metadata(folder.join("reserve.space")).unwrap();
        let reserved = std::os::unix::fs::MetadataExt::blocks(&reserve) * 512;
        assert_eq!(reserved, 4 << 20);
        // The redo files have a fixed size, and are preallocated too.
        let redo = std::fs::read_dir(folder.join("commits")).unwrap();
        let redo: u64 = redo.map(|it| it.unwrap().metadata().unwrap().len()).sum();
        let stored = used_bytes(&folder) - empty - reserved - redo;
        println!("{program}: {stored} of {plain} bytes, and {redo} of redo files");
        assert!(stored < plain / 3, "{program}: {stored} of {plain} bytes");
    }
}
