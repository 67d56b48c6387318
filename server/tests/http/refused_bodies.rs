//! A body that is compressed or too large gets an answer that says so.

use crate::support::deployment::{Deployment, Setup};
use crate::support::web::{WebRequest, send};

fn post<'a>(target: &'a str, token: &'a str, more: &'a str, body: &'a [u8]) -> WebRequest<'a> {
    WebRequest {
        more,
        ..WebRequest::new("POST", target, Some(token)).with_json(body)
    }
}

#[test]
fn an_encoded_body_gets_415_and_a_large_one_the_name_of_its_limit() {
    let mut node = Deployment::new(Setup::new(1));
    node.start(0);
    node.wait_ready(0);
    let token = node.renew_token(0);
    let ask = |target: &str, more: &str, body: &[u8]| {
        send(
            node.ports(0).http.address,
            &post(target, &token, more, body),
        )
        .unwrap()
    };
    for target in ["/streams", "/users/login", "/streams/s/topics/t/messages"] {
        for coding in [
            "gzip",
            "BR",
            "identity, zstd",
            "identity\r\ncontent-encoding: deflate",
        ] {
            let answer = ask(
                target,
                &format!("content-encoding: {coding}\r\n"),
                b"\x1f\x8b\x08",
            );
            assert_eq!(answer.status, 415, "{target} {coding}: {}", answer.text());
            assert_eq!(answer.header("accept-encoding"), Some("identity"));
        }
    }
    for plain in ["identity", "UTF-8"] {
        let body = format!(r#"{{"name":"{plain}"}}"#);
        let answer = ask(
            "/streams",
            &format!("content-encoding: {plain}\r\n"),
            body.as_bytes(),
        );
        assert_eq!(answer.status, 200, "{plain}: {}", answer.text());
    }
    for (target, size, limit) in [
        (
            "/streams",
            2_000_001,
            "2000000 bytes (http.max_request_size)",
        ),
        (
            "/users/login",
            16_385,
            "16384 bytes (anonymous_request_size)",
        ),
    ] {
        let answer = ask(target, "", &vec![b' '; size]);
        assert_eq!(answer.status, 413);
        assert!(answer.text().contains(limit), "{}", answer.text());
    }
}
