//! Balanced sends, which no drawn client makes. The core's invariants judge their round robin.

use biplane_wire::request::TopicRequest;
use biplane_wire::{Codec as _, Operation, Partitioning};

use super::{FIRST, perform_seeds};

#[test]
fn a_round_robin_is_forgotten_with_its_topic() {
    perform_seeds(&[1], 1, &[], |stage| {
        stage.create_topic("persisted");
        let (_, send) = stage.message_by(Partitioning::Balanced);
        stage.request(Operation::SendMessages, &send);
        let topic = TopicRequest {
            stream: FIRST,
            topic: FIRST,
        };
        stage.request(Operation::DeleteTopic, &topic.encode());
    });
}
