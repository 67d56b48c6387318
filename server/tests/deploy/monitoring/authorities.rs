//! A replica's certificate and its `ca_file` that do not go together.

use std::fs;
use std::path::Path;

use rustix::process::Signal;

use crate::support::deployment::{Deployment, Setup};
use crate::support::web_tls::{Authority, Certificate};

const WARNING: &str = "cluster.tls.ca_file does not trust the certificate";
const LASTING: &str = "biplane_warnings{warning=\"reload_failed";

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_certificate_that_peers_would_refuse_is_warned_of_and_replaces_no_good_one() {
    let cluster = &mut Deployment::new(Setup::new(3));
    let folder = cluster.folder().to_owned();
    let old = Certificate::new(&folder, "old");
    let authority = Authority::new(&folder);
    let new = Certificate::issue(&folder, "new", "127.0.0.1", 90, Some(&authority));
    let bundle = folder.join("bundle");
    let trust = |files: &[&Path]| {
        let texts = files.iter().map(|file| fs::read_to_string(file).unwrap());
        fs::write(&bundle, texts.collect::<String>()).unwrap();
    };
    let wait_shown = |cluster: &mut Deployment, certificate: &Certificate| {
        cluster.wait("the certificate", |cluster| {
            certificate.session(cluster.ports(2).replica.address, &["iggy-replica"])
        });
    };
    trust(&[&old.cert]);
    for node in cluster.all() {
        cluster.use_files(node, &["CLUSTER_TLS"]);
        cluster.renew(node, &old.cert, &old.key);
    }
    cluster.set_all("IGGY_CLUSTER_TLS_CA_FILE", bundle.to_str().unwrap());
    cluster.open_shop();
    assert!(!cluster.log(2).contains(WARNING));

    // A node that restarts still gets in.
    cluster.renew(2, &new.cert, &new.key);
    cluster.signal(2, Signal::HUP);
    cluster.wait_sum(2, LASTING, |warnings| warnings > 0.0);
    cluster.stop(&[1]);
    cluster.start(1);
    cluster.wait_sum(1, "biplane_link_up", |links| links == 2.0);
    wait_shown(cluster, &old);
    assert!(cluster.log(2).contains(WARNING));

    // The certificate follows its authority by itself.
    trust(&[&old.cert, &authority.cert]);
    wait_shown(cluster, &new);
    cluster.wait_sum(2, LASTING, |warnings| warnings == 0.0);

    // The old authority goes too early for node 0, which says so again when it boots.
    trust(&[&authority.cert]);
    cluster.wait_sum(0, LASTING, |warnings| warnings > 0.0);
    cluster.stop(&[0]);
    let warned = cluster.log(0).matches(WARNING).count();
    assert!(warned > 0);
    cluster.start(0);
    cluster.wait_logged(WARNING, warned + 1);
}
