//! An intermediate or a root certificate that expires before its leaf.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Output};

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustix::process::Signal;
use time::{Duration, OffsetDateTime};

use crate::support::deployment::{Deployment, Listener, SECRET, SECRET_VARIABLE, Setup};
use crate::support::dev_cluster::text;
use crate::support::ensure;
use crate::support::web_tls::{Authority, Certificate};

const EXPIRY: &str = "biplane_certificate_expiry_timestamp_seconds{listener=\"cluster";
const EXPIRED: &str = "biplane_warnings{warning=\"certificate_expired";
const INTERMEDIATE: &str = "an intermediate certificate of the chain has expired";
const ROOT: &str = "the root certificate of the chain has expired";

/// A name and a key, which may get several certificates.
struct Subject {
    params: CertificateParams,
    key: KeyPair,
}

impl Subject {
    fn new(name: &str, is_ca: IsCa) -> Self {
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = is_ca;
        Self {
            params,
            key: KeyPair::generate().unwrap(),
        }
    }

    fn signed(&self, by: &Self, until: OffsetDateTime) -> String {
        let mut params = self.params.clone();
        params.not_after = until;
        let issuer = Issuer::from_params(&by.params, &by.key);
        params.signed_by(&self.key, &issuer).unwrap().pem()
    }
}

/// Runs a command whose last argument is the configuration of `node`.
fn run(cluster: &Deployment, node: usize, words: &str) -> Output {
    Command::new(cluster.binary(node))
        .args(words.split(' '))
        .arg(cluster.folder().join(format!("node-{node}.toml")))
        .env("IGGY_ENV_PATH", "/dev/null")
        .env(SECRET_VARIABLE, SECRET)
        .output()
        .unwrap()
}

fn wait_verdict(cluster: &mut Deployment, node: usize, code: i32, reason: &str) {
    cluster.wait(reason, |cluster| {
        let output = run(
            cluster,
            node,
            &format!("may-stop --replica-id {node} --config"),
        );
        ensure(
            output.status.code() == Some(code) && text(&output).contains(reason),
            text(&output),
        )
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_first_certificate_of_a_chain_to_expire_counts() {
    let cluster = &mut Deployment::new(Setup::new(3));
    let folder = cluster.folder().to_owned();
    let put = |file: &str, text: &str| {
        fs::write(folder.join("next"), text).unwrap();
        fs::rename(folder.join("next"), folder.join(file)).unwrap();
    };
    let now = OffsetDateTime::now_utc();
    let day = |days| now + Duration::days(days);
    let wait_expiry = |cluster: &mut Deployment, days| {
        cluster.signal(2, Signal::HUP);
        cluster.wait_sum(2, EXPIRY, |time| time == day(days).unix_timestamp() as f64);
        cluster.wait_sum(2, EXPIRED, |count| (count > 0.0) == (days < 0));
    };
    let [root, namesake, middle] = ["root", "root", "middle"]
        .map(|name| Subject::new(name, IsCa::Ca(BasicConstraints::Unconstrained)));
    let leaf = Subject::new("leaf", IsCa::NoCa);
    let chain = |days| leaf.signed(&middle, day(365)) + middle.signed(&root, day(days)).as_str();
    // Neither a superseded root counts, nor another authority of the same name.
    let roots = |days| {
        [(&root, -9), (&namesake, 900), (&root, days)]
            .map(|(subject, days)| subject.signed(subject, day(days)))
            .concat()
    };
    put("key", &leaf.key.serialize_pem());
    put("roots", &roots(500));
    for node in cluster.all() {
        put(&format!("chain-{node}"), &chain(10));
        let section = format!(
            "[cluster.tls]\nenabled = true\ncert_file = '{0}/chain-{node}'\n\
             key_file = '{0}/key'\nca_file = '{0}/roots'",
            folder.display()
        );
        cluster.configure_with(node, &section);
    }
    cluster.open_shop();
    wait_expiry(cluster, 10);
    wait_verdict(cluster, 0, 0, "may stop");

    // The node keeps its valid chain, but a restart would load the file.
    put("chain-2", &chain(-2));
    cluster.signal(2, Signal::HUP);
    cluster.wait("a refused reload", |cluster| {
        ensure(cluster.log(2).contains(INTERMEDIATE), "")
    });
    wait_expiry(cluster, 10);
    wait_verdict(cluster, 2, 3, INTERMEDIATE);
    put("chain-2", &chain(400));
    wait_expiry(cluster, 365);

    put("roots", &roots(5));
    wait_expiry(cluster, 5);
    put("roots", &roots(-1));
    wait_expiry(cluster, -1);
    // Node 0 learns it from the replica port of node 2, which it would have to dial.
    wait_verdict(
        cluster,
        0,
        3,
        &format!("\"node-2\": cluster.tls.cert_file: {ROOT}"),
    );
    let checked = text(&run(cluster, 2, "config check"));
    assert!(checked.contains(ROOT), "{checked}");

    put("roots", &namesake.signed(&namesake, day(900)));
    wait_verdict(cluster, 2, 3, "does not trust");
    put("roots", &roots(500));
    wait_expiry(cluster, 365);
    wait_verdict(cluster, 2, 0, "may stop");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_silent_peer_among_five_does_not_use_up_the_timeout_of_may_stop() {
    let cluster = &mut Deployment::new(Setup::new(5));
    let own = Certificate::new(cluster.folder(), "own");
    let section = format!(
        "[cluster.tls]\nenabled = true\ncert_file = '{0}'\nkey_file = '{1}'\nca_file = '{0}'",
        own.cert.display(),
        own.key.display()
    );
    for node in cluster.all() {
        cluster.configure_with(node, &section);
    }
    cluster.start_all();
    cluster.wait_all_ready();
    cluster.signal(4, Signal::STOP);
    cluster.wait("a yes", |cluster| {
        let output = run(cluster, 0, "may-stop --replica-id 0 --timeout 2s --config");
        ensure(output.status.success(), text(&output))
    });
    cluster.signal(4, Signal::CONT);
}

#[test]
fn a_listener_for_clients_takes_a_renewal_with_an_expired_cross_certificate() {
    let cluster = &mut Deployment::new(Setup {
        listeners: Listener::ALL,
        ..Setup::new(1)
    });
    let folder = cluster.folder().to_owned();
    let now = OffsetDateTime::now_utc();
    let [former_root, root] = ["former root", "root"]
        .map(|name| Subject::new(name, IsCa::Ca(BasicConstraints::Unconstrained)));
    let leaf = Subject::new("leaf", IsCa::NoCa);
    let certificate = leaf.signed(&root, now + Duration::days(90));
    fs::write(folder.join("key"), leaf.key.serialize_pem()).unwrap();
    fs::write(folder.join("chain"), &certificate).unwrap();
    let section = format!(
        "[websocket.tls]\nenabled = true\nself_signed = false\n\
         cert_file = '{0}/chain'\nkey_file = '{0}/key'",
        folder.display()
    );
    cluster.configure_with(0, &section);
    cluster.open_shop();

    let cross = root.signed(&former_root, now - Duration::days(1));
    fs::write(folder.join("chain"), certificate + cross.as_str()).unwrap();
    cluster.signal(0, Signal::HUP);
    // The warning concerns the chain in use.
    cluster.wait_sum(0, EXPIRED, |count| count > 0.0);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn may_stop_refuses_a_renewal_with_which_the_node_cannot_come_back() {
    let cluster = &mut Deployment::new(Setup::new(3));
    let folder = cluster.folder().to_owned();
    let authority = Authority::new(&folder);
    let [good, elsewhere] = [("good", "127.0.0.1"), ("elsewhere", "127.0.0.9")]
        .map(|(name, address)| Certificate::issue(&folder, name, address, 90, Some(&authority)));
    let section = |node: usize| {
        format!(
            "[cluster.tls]\nenabled = true\ncert_file = '{0}/{node}.cert'\n\
             key_file = '{0}/{node}.key'\nca_file = '{1}'\n",
            folder.display(),
            authority.cert.display()
        )
    };
    for node in cluster.all() {
        cluster.renew(node, &good.cert, &good.key);
        cluster.configure_with(node, &section(node));
    }
    cluster.start_all();
    wait_verdict(cluster, 2, 0, "may stop");
    let missing = folder.join("missing");
    for (cert, key, reason) in [
        (
            &elsewhere.cert,
            &elsewhere.key,
            "does not name this node's address",
        ),
        (&good.cert, &missing, "cluster.tls.key_file: cannot read"),
        (&missing, &good.key, "cluster.tls.cert_file: cannot read"),
        (&good.cert, &good.cert, "holds no private key"),
        (&good.cert, &elsewhere.key, "cluster.tls.cert_file"),
    ] {
        cluster.renew(2, cert, key);
        wait_verdict(cluster, 2, 3, reason);
    }
    cluster.renew(2, &good.cert, &good.key);
    let for_clients = format!(
        "[tcp.tls]\nenabled = true\ncert_file = {:?}\nkey_file = {missing:?}\n",
        good.cert
    );
    cluster.configure_with(2, &(section(2) + for_clients.as_str()));
    wait_verdict(cluster, 2, 3, "tcp.tls.key_file");

    cluster.configure_with(2, &section(2));
    fs::set_permissions(&good.key, fs::Permissions::from_mode(0o000)).unwrap();
    // Root reads any file, unless it gives up its capabilities.
    let mut command = Command::new("setpriv");
    if fs::read(&good.key).is_ok() {
        command.args(["--bounding-set=-all", "--inh-caps=-all"]);
    }
    command
        .arg(cluster.binary(2))
        .args("may-stop --replica-id 2 --timeout 1m --config".split(' '));
    command
        .arg(folder.join("node-2.toml"))
        .env("IGGY_ENV_PATH", "/dev/null");
    let output = command.output().unwrap();
    assert!(
        output.status.success() && text(&output).contains("warning: not checked"),
        "{output:?}"
    );
}
