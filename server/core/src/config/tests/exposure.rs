//! Walks every key of the schema that names an address, and checks that none opens a node to other
//! hosts without TLS and authentication.

use crate::config::{Config, Variables, schema};

const REMOTE: &str = "192.0.2.1";
const CLUSTER: &str = "[cluster]\nenabled = true\n";
const ISSUER: &str = "[[http.jwt.trusted_issuers]]\nissuer = 'a'\naudience = 'b'\nuser_id = 1\n";

/// Keys with which a node neither listens nor connects without TLS.
const HARMLESS: [&str; 7] = [
    // QUIC always has TLS.
    "quic.address",
    // A path of the HTTP listener.
    "http.metrics.endpoint",
    // These are only told to clients.
    "node.advertised_address",
    "cluster.front.host",
    "cluster.nodes[].advertised_address",
    "cluster.nodes[].advertised_addresses[].address",
    "cluster.nodes[].advertised_addresses[].client_cidr",
];

fn names_an_address(path: &str) -> bool {
    let words = ["address", "ip", "host", "url", "uri", "endpoint", "cidr"];
    words.contains(&path.rsplit(['.', '_']).next().unwrap())
}

fn roster(ip: &str) -> String {
    let entry = |id| {
        format!(
            "[[cluster.nodes]]\nname = 'n{id}'\nip = '{ip}'\nreplica_id = {id}\nports = {{ \
             tcp = 1{id}, http = 2{id}, websocket = 3{id}, quic = 4{id}, tcp_replica = 5{id} }}\n"
        )
    };
    (0..3).map(entry).collect()
}

/// Returns files in which the key is open, and one in which it is as remote and closed.
fn cases(path: &str) -> (Vec<String>, String) {
    let auth = format!("auth.enabled = true\nauth.shared_secret = '{:32}x'\n", "s");
    let tls = "tls.enabled = true\ntls.self_signed = true\n";
    let link = |keys: &str, ip: &str| {
        let file = |security: &str| format!("{CLUSTER}{keys}{security}{}", roster(ip));
        let off = "auth.enabled = false\ntls.enabled = false\n";
        (
            vec![file(""), file(off), file(&auth)],
            file(&format!("{auth}{tls}")),
        )
    };
    let url = |start: String| {
        let file = |scheme| format!("{start} = '{scheme}://{REMOTE}/path'\n");
        (vec![file("http")], file("https"))
    };
    match path.split('.').collect::<Vec<_>>()[..] {
        [listener, "address"] => {
            let file = |ip: &str, keys: &str| {
                format!("node.advertised_address = 'a'\n[{listener}]\naddress = '{ip}:7'\n{keys}")
            };
            let open = [REMOTE, "0.0.0.0", "[::]", "[2001:db8::1]"].map(|ip| file(ip, ""));
            let mut open = open.to_vec();
            open.push(file(REMOTE, "tls.enabled = false"));
            let own = "tls = { enabled = true, cert_file = 'a', key_file = 'b' }";
            (open, file(REMOTE, own))
        }
        ["cluster", "nodes[]", "ip"] => link("", REMOTE),
        ["cluster", "replica_bind_ip"] => link("replica_bind_ip = '0.0.0.0'\n", "127.0.0.1"),
        ["http", .., "jwks_url"] => url(format!("{ISSUER}jwks_url")),
        ["telemetry", signal, "endpoint"] => url(format!(
            "[telemetry]\nenabled = true\n{signal}.transport = 'http'\n{signal}.endpoint"
        )),
        _ => panic!("{path} names an address: check it in `exposure`, and add it here"),
    }
}

fn refusal(file: &str, is_waived: bool) -> Option<String> {
    let waiver = ("IGGY_NODE_INSECURE_NETWORK".into(), is_waived.to_string());
    let checked = Config::check(file, &Variables::of([waiver]));
    assert_eq!(checked.problems, [], "{file}");
    let result = checked.config.unwrap().check_security();
    result.err().map(|error| error.to_string())
}

#[test]
fn every_listener_and_link_beyond_loopback_needs_tls_or_the_waiver() {
    let keys = schema::keys().map(|key| key.path);
    let keys = keys.filter(|path| names_an_address(path) && !HARMLESS.contains(path));
    let mut count = 0;
    for path in keys {
        let (open, closed) = cases(path);
        for file in open {
            let said = refusal(&file, false).unwrap_or_else(|| panic!("accepted:\n{file}"));
            assert!(said.contains("Either") && said.contains("insecure_network = true"));
            assert_eq!(refusal(&file, true), None, "{file}");
        }
        assert_eq!(refusal(&closed, false), None, "{closed}");
        count += 1;
    }
    assert!(count >= 8);
}

#[test]
fn loopback_needs_nothing() {
    for file in [
        String::new(),
        "tcp.address = '127.0.0.2:7'\nhttp.address = '[::1]:7'".to_owned(),
        "[websocket]\nenabled = false\naddress = '0.0.0.0:7'".to_owned(),
        format!("{CLUSTER}{}", roster("127.0.0.1")),
        format!("{ISSUER}jwks_url = 'http://localhost/keys'"),
    ] {
        assert_eq!(refusal(&file, false), None, "{file}");
    }
}

#[test]
fn credentials_are_never_allowed_for_every_origin() {
    let file = "[http.cors]\nallow_credentials = true\nallowed_origins = ['*']";
    let error = Config::parse(file).unwrap_err();
    assert!(error.to_string().contains("without *"), "{error}");
}
