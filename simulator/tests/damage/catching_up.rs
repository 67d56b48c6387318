//! What `biplane verify` says of a node that has lost power while it caught up.

use biplane_simulator::disk::CrashMode;
use biplane_simulator::play::Play;

use super::client::partition;
use super::commands::verify;
use super::lost_batches::persisted_topic;
use super::scene::Batches;

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn verify_calls_a_log_that_was_catching_up_incomplete_and_not_damaged() {
    let (mut client, _) = persisted_topic(Batches::Logged);
    let node = client.play.primary(partition(0));
    let mut incomplete = 0;
    for milliseconds in [0, 1, 2, 4, 8, 16, 32, 64, 128] {
        client.play.crash(node, CrashMode::KeepAll);
        for _ in 0..5 {
            client.send(0).expect("a send");
        }
        let play = &mut client.play;
        play.start(node);
        let follows = |play: &Play| {
            play.replica(node, partition(0))
                .is_some_and(|it| it.is_normal())
        };
        assert!(play.run_while_not(10_000, follows));
        play.run(milliseconds);
        // The node gets no more prepares, and its disk finishes what it has begun.
        play.isolate(node);
        play.run(20);
        play.crash(node, CrashMode::Torn);
        let (code, report) = verify(&play.folder(node));
        assert!(!report.contains("damage"), "{milliseconds}: {report}");
        assert!(
            code == Some(0) || report.contains("Start the node"),
            "{report}"
        );
        incomplete += u32::from(report.contains("lacks the last committed writes"));
        play.heal_network();
        play.start(node);
        assert!(client.settle(10_000));
        client.forget_logins();
    }
    assert!(incomplete > 0, "no log has ended before its commit point");
}
