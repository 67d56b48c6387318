//! Nodes whose links closed are replaced before the heartbeat timeout, and only those.

use std::thread;
use std::time::Duration;

use biplane_wire::Operation;

use super::ready;
use crate::support::deployment::Setup;
use crate::support::raw_client::send_body;
use crate::support::sdk::{connect, create_stream_with};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: scripts/test-thorough"]
async fn links_that_reset_and_return_depose_nobody() {
    let (mut cluster, _) = ready(
        Setup {
            proxies: true,
            timers: "heartbeat_timeout = \"20s\"\n",
            ..Setup::new(3)
        },
        &[],
    );
    let client = connect(cluster.address(0)).await.unwrap();
    create_stream_with(&client, "s", "t", 1).await;
    for _ in 0..2 {
        cluster.reset_links(&[0]);
        // Longer than a closed link takes to count as lost.
        thread::sleep(Duration::from_millis(2_500));
    }
    cluster.wait_status(0);
    let report = cluster.report(1).unwrap();
    assert_eq!(
        (
            &report["metadata"]["view"],
            &report["partitions"]["view_max"]
        ),
        (&0.into(), &0.into())
    );
    cluster
        .raw(0)
        .write(Operation::SendMessages, &send_body("s", "t", 0, 1, b"led"))
        .unwrap();
}
