//! Retention meets a file that it cannot delete.

use std::fs;

use super::Scene;

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_status_fails_until_the_cause_is_removed() {
    let scene = Scene::new(1);
    // Not even root can unlink a directory.
    let index = scene.file(0, 1, &format!("{:020}.index", 0));
    fs::remove_file(&index).unwrap();
    fs::create_dir_all(index.join("entry")).unwrap();
    let root = scene.cluster.root();
    let offset = r#"{"consumer_id":1,"partition_id":0,"offset":35}"#;
    for (method, target, body) in [
        ("PUT", "consumer-offsets", offset),
        ("DELETE", "partitions/0?segments_count=1", ""),
    ] {
        let target = format!("/streams/shop/topics/persisted/{target}");
        let answer = scene.cluster.json(0, method, &target, Some(&root), body);
        assert!(answer.status < 300, "{}", answer.text());
    }
    scene.await_status(2, &["disk_operation_fails", "00000000000000000000.index"]);

    fs::remove_dir_all(&index).unwrap();
    scene.await_status(0, &[]);
    assert!(!scene.segment(0, 1, 0).exists());
}
