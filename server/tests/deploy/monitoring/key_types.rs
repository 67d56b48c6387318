//! A private key that the node cannot use is blamed on its own file.

use std::fs;

use base64ct::{Base64, Encoding as _};

use crate::backup::site::assert_says;
use crate::support::deployment::{Deployment, Setup};
use crate::support::web_tls::Certificate;

/// A key on the curve P-521, in the form of SEC 1.
fn p521_key() -> String {
    let version = [0x30, 0x50, 0x02, 0x01, 0x01, 0x04, 0x42];
    let curve = [0xa0, 0x07, 0x06, 0x05, 0x2b, 0x81, 0x04, 0x00, 0x23];
    let der = [&version[..], &[1; 66], &curve].concat();
    let label = "EC PRIVATE KEY";
    let text = Base64::encode_string(&der);
    format!("-----BEGIN {label}-----\n{text}\n-----END {label}-----\n")
}

#[test]
fn an_unsupported_key_is_blamed_on_key_file() {
    for (section, key) in [("TCP_TLS", "tcp.tls"), ("HTTP_TLS", "http.tls")] {
        let mut node = Deployment::new(Setup::new(1));
        let files = Certificate::new(node.folder(), "own");
        fs::write(&files.key, p521_key()).unwrap();
        node.use_files(0, &[section]);
        node.renew(0, &files.cert, &files.key);
        node.start(0);
        assert_eq!(node.wait_exit(0).code(), Some(1));
        assert_says(&node.log(0), &format!("configuration key {key}.key_file"));
        assert_says(&node.log(0), "P-256 or P-384");
    }
}
