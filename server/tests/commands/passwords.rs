//! A forgotten password is reset: by a manager of users, and for root by `recover`.

use std::fs;
use std::path::PathBuf;
use std::process::Output;

use biplane_wire::Operation;
use serde_json::json;

use super::ended_access::lasting_sessions;
use super::revocation::status;
use super::site::{Site, assert_fails, feed, printed};
use crate::support::dev_cluster::text;
use crate::support::ensure;
use crate::support::raw_client::{RawClient, RawError};
use crate::tidy::files;

impl Site {
    /// Waits for a verdict.
    pub(super) fn accepts(&mut self, node: usize, user: &str, password: &str) -> bool {
        self.cluster
            .wait("a verdict on a login", |cluster| match RawClient::login_as(
                cluster.address(node),
                user,
                password,
            ) {
                Ok(_) => Ok(true),
                Err(RawError::Evicted(_)) => Ok(false),
                Err(error) => Err(error.to_string()),
            })
    }

    pub(super) fn order_root_password(&self, node: usize, flags: &[&str], input: &str) -> Output {
        let mut command = self.bare("recover root-password --data");
        feed(
            command.arg(self.cluster.data(node)).args(flags),
            input.as_bytes(),
        )
    }

    fn order_file(&self, node: usize) -> PathBuf {
        self.cluster.data(node).join("root-password.order")
    }

    pub(super) fn start_with_order(&mut self, node: usize) {
        let file = self.order_file(node);
        self.cluster.start(node);
        self.cluster.wait("the end of the order", |_| {
            ensure(!file.exists(), "it is open")
        });
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_manager_resets_a_password_but_neither_their_own_nor_that_of_root() {
    let mut site = Site::start(1);
    let admin = site.secret("user create admin --admin --with-token");
    let monitor = site.secret("user create monitor --monitor --with-token");
    let old = site.secret("user create app --monitor");
    let reset = |token: &str, user: &str| {
        feed(
            &mut site.command(&format!("user password {user} --reset --token={token}")),
            b"renewed\n",
        )
    };
    for (token, user) in [
        (&admin[..], "admin"),
        (&admin, "iggy"),
        (&admin, "0"),
        (site.token(), "iggy"),
        (&monitor, "app"),
        (&monitor, "monitor"),
    ] {
        assert_fails(reset(token, user), 1, "never for your own");
    }
    assert_fails(reset(&admin, "nobody"), 1, "no user");
    printed(reset(&admin, "app"));
    // The protocol's command demands the old password, whatever follows its body.
    let changed = site.cluster.raw(0).write(
        Operation::ChangePassword,
        b"\x02\x03app\x00\x05other\x02\x03app",
    );
    assert!(
        matches!(changed, Err(RawError::Rejected(42))),
        "{changed:?}"
    );
    assert!(site.accepts(0, "app", "renewed") && !site.accepts(0, "app", &old));
    site.audited("outcome=done action=reset_password object=app user=admin");
}

#[test]
fn a_new_password_says_how_many_sessions_the_old_one_keeps() {
    let mut site = Site::of(lasting_sessions(1));
    let old = site.secret("user create app --admin");
    let token = site.secret("token create own --user app");
    let _connected = RawClient::login_as(site.cluster.address(0), "app", &old).unwrap();
    site.detached(0, &["app", &old]);
    // Neither a token's session nor one of HTTP counts.
    site.detached(0, &[&token]);
    let bearer = site.http_token(0, "app", &old);
    site.run(&format!("topic create s t --token={token}"));
    site.call(0, &bearer, "POST /streams", &json!({ "name": "other" }));
    let change = |words: &str, input: &str| feed(&mut site.command(words), input.as_bytes());
    for (words, input) in [
        ("user password app --reset", "second\n"),
        ("user password app", "second\nthird\n"),
    ] {
        let told = text(&change(words, input));
        assert!(told.contains("up to 2 sessions"), "{told}");
        assert!(told.contains("biplane user end-access"), "{told}");
    }
    site.run("user end-access app --yes");
    let shown = printed(change("user password app --reset --json", "fourth\n"));
    assert!(shown.contains("\"open_sessions\":0"), "{shown}");
}

#[test]
fn a_single_node_takes_a_new_root_password() {
    let mut site = Site::start(1);
    assert_fails(site.order_root_password(0, &[], ""), 1, "stop it first");
    site.cluster.kill_all();
    assert_fails(
        site.order_root_password(0, &["--password-stdin"], "x\n"),
        1,
        "3 to 100",
    );
    printed(site.order_root_password(0, &["--password-stdin"], "renewed\n"));
    assert!(
        !fs::read_to_string(site.order_file(0))
            .unwrap()
            .contains("renewed")
    );
    site.start_with_order(0);
    assert!(site.accepts(0, "iggy", "renewed") && !site.accepts(0, "iggy", "iggy"));
    assert_eq!(status(&site, 0, site.token()), 200, "an active root");
}

#[test]
fn a_deactivated_root_is_reactivated_without_its_sessions_and_tokens() {
    let mut cluster = lasting_sessions(1);
    cluster.set_all("IGGY_HTTP_JWT_ENCODING_SECRET", &"s".repeat(32));
    let mut site = Site::of(cluster);
    let admin = site.secret("user create admin --admin --with-token");
    let planted = site.secret("token create planted");
    let issued = site.http_token(0, "iggy", "iggy");
    let session = site.detached(0, &["iggy", "iggy"]);
    site.set_status(&admin, "iggy", "inactive");
    site.cluster.stop_all();
    let ordered = site.order_root_password(0, &["--password-stdin"], "renewed\n");
    assert!(
        text(&ordered).contains("is deactivated"),
        "{}",
        text(&ordered)
    );
    let order = fs::read(site.order_file(0)).unwrap();
    site.start_with_order(0);
    assert!(site.accepts(0, "iggy", "renewed") && !site.binds(session));
    for bearer in [site.token(), &planted, &issued] {
        assert_eq!(status(&site, 0, bearer), 401);
    }
    let line = site.audited("outcome=done action=recover_root_password");
    assert!(line.contains("activated it"), "{line}");

    // An order that comes back undoes no later deactivation.
    site.set_status(&admin, "iggy", "inactive");
    site.cluster.stop_all();
    fs::write(site.order_file(0), order).unwrap();
    site.start_with_order(0);
    assert!(!site.accepts(0, "iggy", "renewed"));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_node_that_has_missed_a_checkpoint_resets_root() {
    let mut site = Site::of(lasting_sessions(3));
    let first_root =
        |site: &Site, node| fs::read(site.cluster.data(node).join("metadata/root.user"));
    let is_unique = |node: &usize| {
        let own = first_root(&site, *node).unwrap();
        site.cluster
            .all()
            .all(|other| other == *node || first_root(&site, other).unwrap() != own)
    };
    // A node with its own salt is the harder case. But an empty node may adopt a peer's hash at the
    // first boot, so all nodes can have the same one.
    let node = site.cluster.all().rev().find(is_unique).unwrap_or(2);
    site.cluster.stop(&[node]);
    site.pass_checkpoint();
    let password = printed(site.order_root_password(node, &[], ""));
    site.start_with_order(node);
    site.audited("outcome=done action=recover_root_password object=iggy");
    assert!(site.accepts(0, "iggy", password.trim()));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_backup_node_takes_the_lead_and_resets_root_once() {
    let mut site = Site::start(3);
    let node = (site.cluster.primary() + 2) % 3;
    site.cluster.stop(&[node]);
    let password = printed(site.order_root_password(node, &[], ""));
    let order = fs::read(site.order_file(node)).unwrap();
    site.start_with_order(node);
    // The lead can move on at once: a peer that has no link to the node yet skips its view.
    site.cluster.wait("the node's turn as primary", |cluster| {
        let log = cluster.log(node);
        let has_led = log.contains("metadata role change=Primary");
        ensure(has_led, log)
    });
    for node in site.cluster.all() {
        assert!(site.accepts(node, "iggy", password.trim()) && !site.accepts(node, "iggy", "iggy"));
    }
    site.audited("outcome=done action=recover_root_password object=iggy");

    // An order that comes back, as with a copy of the folder, undoes no later change.
    printed(feed(
        &mut site.command("user password iggy"),
        format!("{password}later\n").as_bytes(),
    ));
    fs::write(site.order_file(node), order).unwrap();
    let backup = site.cluster.folder().join("backup");
    printed(site.command("backup").arg(&backup).output().unwrap());
    assert!(files(&backup, &[".order"]).is_empty());
    site.cluster.stop(&[node]);
    site.start_with_order(node);
    site.audited("outcome=failed action=recover_root_password");
    assert!(site.accepts(node, "iggy", "later"));
}
