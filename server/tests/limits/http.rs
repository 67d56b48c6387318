//! Requests at the limits of HTTP get the answer that says so.

use super::link::Door;
use super::nodes::Start;
use crate::support::web::{WebAnswer, raw};
use crate::support::web_tls::Certificate;
use crate::support::{TestFolder, wait_until};

fn check_refusals(ask: impl Fn(&str) -> Result<WebAnswer, String>) {
    for size in [100_000, 3_000_000] {
        let head = format!(
            "GET /ping HTTP/1.1\r\nhost: x\r\nx: {}\r\n\r\n",
            "x".repeat(size)
        );
        assert_eq!(ask(&head).unwrap().status, 431);
    }
    let long = format!("GET /{} HTTP/1.1\r\nhost: x\r\n\r\n", "x".repeat(100_000));
    assert_eq!(ask(&long).unwrap().status, 414);
    let login = "POST /users/login HTTP/1.1\r\nhost: x\r\ncontent-length: 20000\r\n";
    let waiting = ask(&format!("{login}expect: 100-continue\r\n\r\n"));
    assert_eq!(waiting.unwrap().status, 413, "the first answer");
    let eager = ask(&format!("{login}\r\n{}", " ".repeat(20_000)));
    assert_eq!(eager.unwrap().status, 413);
}

#[test]
fn an_oversized_head_gets_431_and_an_oversized_body_413_without_a_100() {
    let nodes = Start::default().ready();
    let node = &nodes.all[0];
    check_refusals(|text| raw(node.http, text.as_bytes()));
    let expecting = |length: usize, body: &str| {
        let text = format!(
            "POST /streams HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {}\r\nconnection: close\r\n\
             content-type: application/json\r\nexpect: 100-continue\r\n\
             content-length: {length}\r\n\r\n{body}",
            node.token
        );
        raw(node.http, text.as_bytes()).unwrap().status
    };
    assert_eq!(expecting(2_000_001, ""), 413);
    assert_eq!(expecting(12, r#"{"name":"b"}"#), 100);
    let names = ["http_head_size", "anonymous_request_size", "http_body_size"];
    assert_eq!(names.map(|name| node.reached(name)), [3, 2, 1]);

    let folder = TestFolder::new();
    let tls = Certificate::new(folder.path(), "node");
    let nodes = Start {
        sections: &tls.section(),
        ..Start::default()
    }
    .launch();
    let address = nodes.all[0].http;
    wait_until("the listener", super::nodes::WAIT, || {
        tls.session(address, &[])
    });
    check_refusals(|text| tls.raw(address, text.as_bytes()));
}

#[test]
fn head_works_wherever_get_does_and_stores_no_offset() {
    let nodes = Start::default().ready();
    let node = &nodes.all[0];
    node.create_topic("t", 1, 0);
    Door::tcp(node).login().send("t", 10_000);
    let poll = "/streams/s/topics/t/messages?kind=next&auto_commit=true";
    for target in ["/", "/ping", "/health/ready", "/streams/s", "/users", poll] {
        let (head, get) = (node.ask("HEAD", target, ""), node.ask("GET", target, ""));
        assert_eq!((head.status, head.body.len()), (200, 0), "{target}");
        assert_eq!(head.header("content-type"), get.header("content-type"));
        assert_eq!(
            head.header("content-length"),
            Some(&*get.body.len().to_string()),
            "{target}"
        );
    }
    let status = |target| node.try_ask("HEAD", target, "").unwrap().status;
    let targets = [
        "/metrics",
        "/streams/none",
        "/personal-access-tokens/login/x",
    ];
    assert_eq!(targets.map(status), [200, 404, 404]);
    assert_eq!(status("/streams/s/purge"), 405);
}
