//! Certificates and the log level change while the nodes run.

use std::fs;
use std::io::{Read as _, Write as _};
use std::path::Path;
use std::process::Output;

use rustix::process::Signal;

use crate::support::deployment::{Deployment, Setup, success};
use crate::support::dev_cluster::text;
use crate::support::raw_quic::RawQuic;
use crate::support::web::WebAnswer;
use crate::support::web_tls::{Authority, Certificate};
use crate::support::{PASSWORD, USER, server};
use crate::support::{ensure, unwrapped};

const IP: &str = "127.0.0.1";

impl Deployment {
    /// Makes these sections of the configuration read the files of [`Deployment::renew`].
    pub(super) fn use_files(&mut self, node: usize, sections: &[&str]) {
        for section in sections {
            for (key, end) in [("CERT", "cert"), ("KEY", "key")] {
                let file = self.folder().join(format!("{node}.{end}"));
                self.set(
                    node,
                    &format!("IGGY_{section}_{key}_FILE"),
                    file.to_str().unwrap(),
                );
            }
            if section.ends_with("TLS") {
                self.set(node, &format!("IGGY_{section}_ENABLED"), "true");
            }
        }
    }

    /// Swaps symbolic links, as Kubernetes and certbot do.
    pub(super) fn renew(&self, node: usize, cert: &Path, key: &Path) {
        for (target, end) in [(cert, "cert"), (key, "key")] {
            let link = self.folder().join("link");
            std::os::unix::fs::symlink(target, &link).unwrap();
            fs::rename(link, self.folder().join(format!("{node}.{end}"))).unwrap();
        }
    }

    fn https(
        &self,
        node: usize,
        shows: &Certificate,
        [request, token, body]: [&str; 3],
    ) -> Result<WebAnswer, String> {
        let bytes = format!(
            "{request} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\
             authorization: Bearer {token}\r\ncontent-type: application/json\r\n\
             content-length: {}\r\n\r\n{body}",
            body.len()
        );
        shows.raw(self.ports(node).http.address, bytes.as_bytes())
    }

    fn wait_https(&mut self, node: usize, shows: &Certificate, request: [&str; 3]) -> WebAnswer {
        self.wait(request[0], |it| success(it.https(node, shows, request)?))
    }

    fn https_token(&mut self, shows: &Certificate) -> String {
        for node in self.all() {
            self.wait_https(node, shows, ["GET /health/ready", "", ""]);
        }
        let body = format!(r#"{{"username":"{USER}","password":"{PASSWORD}"}}"#);
        let login = self
            .wait_https(0, shows, ["POST /users/login", "", &body])
            .json();
        login["access_token"]["token"].as_str().unwrap().to_owned()
    }

    fn status_trusting(&self, host: &str, file: &Path, token: &str) -> Output {
        let address = format!("--address={host}:{}", self.ports(0).http.port());
        let mut command = server::program();
        command.args(["status", &address, "--cert-file"]).arg(file);
        command.env("BIPLANE_TOKEN", token).output().unwrap()
    }

    fn wait_trusting(&mut self, host: &str, file: &Path, token: &str) -> String {
        self.wait("status over TLS", |it| {
            let output = it.status_trusting(host, file, token);
            ensure(output.status.success(), text(&output)).map(|()| unwrapped(&text(&output)))
        })
    }

    pub(super) fn wait_logged(&mut self, words: &str, times: usize) {
        self.wait(words, |it| {
            ensure(it.log(0).matches(words).count() >= times, "not yet")
        });
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn every_listener_takes_a_new_certificate_and_keeps_it_over_a_bad_one() {
    let node = &mut Deployment::new(Setup::new(1));
    let folder = node.folder().to_owned();
    let [old, new, expired] = [("old", 30), ("new", 20_000), ("expired", -1)]
        .map(|(name, days)| Certificate::issue(&folder, name, IP, days, None));
    for section in ["WEBSOCKET", "QUIC"] {
        node.set(0, &format!("IGGY_{section}_ENABLED"), "true");
        node.set(0, &format!("IGGY_{section}_ADDRESS"), "127.0.0.1:0");
    }
    node.set(0, "IGGY_QUIC_CERTIFICATE_SELF_SIGNED", "false");
    node.use_files(
        0,
        &["TCP_TLS", "WEBSOCKET_TLS", "HTTP_TLS", "QUIC_CERTIFICATE"],
    );
    node.renew(0, &old.cert, &old.key);
    node.start(0);
    let (token, http) = (&node.https_token(&old), node.ports(0).http.address);
    let bound = fs::read_to_string(node.data(0).join("runtime/current_config.toml")).unwrap();
    let bound: toml::Table = bound.parse().unwrap();
    let [websocket, quic] =
        ["websocket", "quic"].map(|it| bound[it]["address"].as_str().unwrap().parse().unwrap());
    let shows = |node: &Deployment, it: &Certificate| {
        for address in [node.address(0), websocket, http] {
            it.session(address, &[])?;
        }
        RawQuic::connect(quic, it).map_err(|it| it.to_string())?;
        let page = node.https(0, it, ["GET /metrics", token, ""])?.text();
        ensure(
            page.matches(&format!("\"}} {}\n", it.expiry)).count() == 4,
            page,
        )
    };
    shows(node, &old).unwrap();
    let mut open = old.session(http, &[]).unwrap();
    node.renew(0, &new.cert, &new.key);
    node.wait("the renewal", |it| {
        write!(
            open,
            "GET /stats HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {token}\r\n\r\n"
        )
        .unwrap();
        shows(it, &new)
    });
    write!(
        open,
        "GET /ping HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n"
    )
    .unwrap();
    let mut answers = Vec::new();
    let _ = open.read_to_end(&mut answers);
    assert!(
        answers.ends_with(b"pong"),
        "a connection outlives a renewal"
    );

    for (cert, key, reason) in [
        (&old.cert, &new.key, "KeyMismatch"),
        (&old.key, &old.key, "holds no certificate"),
        (&folder.join("nothing"), &old.key, "cannot read"),
        (&expired.cert, &expired.key, "has expired"),
    ] {
        node.renew(0, cert, key);
        node.signal(0, Signal::HUP);
        node.wait_logged(reason, 4);
        shows(node, &new).unwrap();
    }
    assert!(
        node.wait_trusting(IP, &new.cert, token)
            .contains("reload_failed")
    );

    // An authority vouches only for the names in a certificate.
    let authority = Authority::new(&folder);
    let named = Certificate::issue(&folder, "named", "localhost", 9, Some(&authority));
    node.renew(0, &named.cert, &named.key);
    node.signal(0, Signal::HUP);
    node.wait("the warning to end", |it| {
        let status = it.wait_trusting("localhost", &authority.cert, token);
        ensure(!status.contains("reload_failed"), status)
    });
    node.wait_trusting(IP, &named.cert, token);
    for (host, file) in [(IP, &authority.cert), ("localhost", &new.cert)] {
        let output = node.status_trusting(host, file, token);
        assert!(
            !output.status.success() && text(&output).contains("certificate"),
            "{output:?}"
        );
    }

    let config = fs::read_to_string(folder.join("node-0.toml")).unwrap();
    let debug_line = |it: &mut Deployment| {
        let before = it.log(0).matches("no TLS session").count();
        it.wait("a debug line", |it| {
            assert!(old.session(http, &[]).is_err());
            ensure(it.log(0).matches("no TLS session").count() > before, "none")
        });
    };
    assert!(!node.log(0).contains("DEBUG"));
    node.configure(0, &format!("{config}level = \"debug\"\n"));
    debug_line(node);
    node.configure(0, &format!("{config}level = \"loud\"\n"));
    node.signal(0, Signal::HUP);
    node.wait_logged("is not a log level", 1);
    debug_line(node);
    // Only the signal makes the node look at a file that has not changed.
    let reloads = node.log(0).matches("reloaded key").count();
    node.signal(0, Signal::HUP);
    node.wait_logged("reloaded key", reloads + 4);
    node.stop_all();
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_cluster_changes_its_certificates_one_node_at_a_time() {
    let timers = "heartbeat_timeout = \"60s\"";
    let cluster = &mut Deployment::new(Setup {
        proxies: true,
        timers,
        ..Setup::new(3)
    });
    let folder = cluster.folder().to_owned();
    let (old, authority) = (Certificate::new(&folder, "old"), Authority::new(&folder));
    let new = ["a", "b", "c"].map(|it| Certificate::issue(&folder, it, IP, 90, Some(&authority)));
    let bundle = folder.join("bundle");
    let trust = |files: &[&Path]| {
        let texts = files.iter().map(|it| fs::read_to_string(it).unwrap());
        fs::write(&bundle, texts.collect::<String>()).unwrap();
    };
    trust(&[&old.cert]);
    for node in cluster.all() {
        cluster.use_files(node, &["HTTP_TLS", "CLUSTER_TLS"]);
        cluster.renew(node, &old.cert, &old.key);
    }
    cluster.set_all("IGGY_CLUSTER_TLS_CA_FILE", bundle.to_str().unwrap());
    // Node 2 goes by its own chain.
    cluster.set(1, "IGGY_HTTP_TLS_CA_FILE", bundle.to_str().unwrap());
    cluster.start_all();
    let token = &cluster.https_token(&old);
    let renew = |cluster: &mut Deployment, node: usize| {
        cluster.renew(node, &new[node].cert, &new[node].key);
        cluster.signal(node, Signal::HUP);
        cluster.wait_https(node, &new[node], ["GET /ping", "", ""]);
    };
    let create = |body| ["POST /streams", token, body];

    trust(&[&old.cert, &authority.cert]);
    renew(cluster, 1);
    cluster.wait_https(1, &new[1], create(r#"{"name":"new to old"}"#));
    cluster.wait_trusting(IP, &bundle, token);
    let output = cluster.status_trusting(IP, &old.cert, token);
    assert!(
        output.status.code() == Some(2) && text(&output).contains("certificate"),
        "{output:?}"
    );

    renew(cluster, 0);
    cluster.wait_https(1, &new[1], create(r#"{"name":"by the bundle"}"#));
    let by_chain = create(r#"{"name":"by the chain"}"#);
    let refused = cluster.https(2, &old, by_chain).unwrap();
    assert!(
        refused.status == 502 && refused.text().contains("http.tls.ca_file"),
        "{refused:?}"
    );
    trust(&[&authority.cert]);
    renew(cluster, 2);
    cluster.wait_https(2, &new[2], by_chain);

    // New links need the new certificate at one end and the new bundle at the other.
    cluster
        .all()
        .for_each(|node| cluster.signal(node, Signal::HUP));
    cluster.reset_links(&[0, 1, 2]);
    cluster.wait_logged("replica disconnected", 2);
    cluster.wait_trusting(IP, &authority.cert, token);
    new[2]
        .session(cluster.ports(2).replica.address, &["iggy-replica"])
        .unwrap();
}
