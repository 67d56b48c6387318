//! A disk operation that fails for good on one path: `biplane status` and the log name it, the
//! other partitions keep working, and the node recovers once the cause is gone.

use std::fs;

use biplane_wire::Operation;

use super::{FOLDER, PLACE, impatient};
use crate::backup::site::{STREAM, Site, assert_says, messages};
use crate::support::raw_client::send_body;

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_single_node_names_a_file_that_it_cannot_write_and_serves_its_other_partitions() {
    let mut site = Site::with_topics(1);
    site.send(PLACE, 1, 10);
    site.cluster.stop_all();
    site.start();
    // Not even root may write to a folder.
    let name = format!("{FOLDER}/{:020}.index", 0);
    let index = site.cluster.data(0).join(&name);
    let moved = site.path("index");
    fs::rename(&index, &moved).unwrap();
    fs::create_dir(&index).unwrap();
    let mut client = impatient(&mut site);
    client.next_request();
    let body = send_body(STREAM, PLACE.0, PLACE.1, 0, b"cannot be written");
    let answer = client.write(Operation::SendMessages, &body);
    assert!(answer.is_err(), "an unwritten message is acknowledged");

    let line = format!("the disk operation Write on {name} has failed");
    let status = site.cluster.wait("the warning in status", |cluster| {
        let output = cluster.status(0);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if text.contains(&line) && !output.status.success() {
            Ok(text)
        } else {
            Err(text)
        }
    });
    assert_says(
        &status,
        "wrong kind of directory entry (disk_operation_fails)",
    );
    let report = site.cluster.report(0).unwrap();
    assert_eq!(report["warnings"][0]["code"], "disk_operation_fails");
    assert_says(report["warnings"][0]["message"].as_str().unwrap(), &line);
    site.cluster.wait("the warning in the log", |cluster| {
        let log = cluster.log(0);
        log.contains(&line).then_some(()).ok_or(log)
    });
    site.send((PLACE.0, 1), 1, 10);

    fs::remove_dir(&index).unwrap();
    fs::rename(&moved, &index).unwrap();
    site.cluster.wait_status(0);
    site.send(PLACE, 1, 10);
    assert_eq!(messages(&site.content(0), 1, 0).len(), 3);
}
