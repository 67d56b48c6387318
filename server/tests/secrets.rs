//! `biplane status` and request forwarding among nodes whose keys differ: in the middle of a
//! rotation of the shared secret, and without any shared key.

use std::time::Duration;

use serde_json::json;

use crate::support::deployment::{Deployment, LOG_FILES, Setup};

const OLD: &str = "old-old-old-old-old-old-old-old-old";
const NEW: &str = "new-new-new-new-new-new-new-new-new";

/// Three nodes, each with its own `[cluster.auth]`, once `biplane status` exits 0 at each.
fn start(auth: [String; 3]) -> Deployment {
    let mut nodes = Deployment::new(Setup {
        name: "iggy-cluster",
        sections: format!(
            "{LOG_FILES}[cluster]\nfirst_boot_waits_for_all_nodes = true\n\
             [message_bus]\nreconnect_period = \"5s\"\n"
        ),
        shared_secret: false,
        patience: Duration::from_secs(60),
        ..Setup::new(3)
    });
    for (node, auth) in auth.iter().enumerate() {
        nodes.configure_with(node, &format!("[cluster.auth]\n{auth}"));
    }
    nodes.start_all();
    nodes.all().for_each(|node| nodes.wait_status(node));
    nodes
}

/// The first login must succeed.
fn token(nodes: &Deployment, node: usize) -> String {
    let answer = nodes.http_login(node).expect("an answer");
    answer.token().expect("a token")
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn in_the_second_round_of_a_rotation_every_token_is_good_at_every_node() {
    let auth = [(OLD, NEW), (NEW, OLD), (NEW, OLD)].map(|(shared, previous)| {
        format!(
            "enabled = true\nshared_secret = \"{shared}\"\n\
             previous_shared_secret = \"{previous}\"\n"
        )
    });
    let nodes = start(auth);
    for issuer in 0..3 {
        let token = token(&nodes, issuer);
        for node in 0..3 {
            // Two of the three nodes forward this to the primary.
            let body = json!({ "name": format!("from-{issuer}-at-{node}") });
            let answer = nodes.post(node, "/streams", Some(&token), &body).unwrap();
            assert_eq!(answer.status, 200, "{body}: {}", answer.text());
        }
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn status_logs_in_at_each_node_that_has_a_key_of_its_own() {
    let nodes = start(Default::default());
    let body = json!({ "name": "s" });
    let foreign = nodes.post(1, "/streams", Some(&token(&nodes, 0)), &body);
    assert_eq!(foreign.unwrap().status, 401, "the keys do differ");
}
