//! Commands behind nginx, which by default repeats a DELETE and passes no `Upgrade`.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::lost_answers::{Loss, LossyProxy};
use super::site::{Site, assert_fails, feed, printed};
use crate::support::deployment::LIMIT;
use crate::support::dev_cluster::text;
use crate::support::ports::ClaimedPort;
use crate::support::relay::{forward, forward_only, listen};
use crate::support::wait_until;
use crate::support::web::{self, WebRequest};
use crate::support::web_tls::Certificate;

struct Nginx {
    shell: Child,
    _port: ClaimedPort,
}

impl Nginx {
    /// `server` follows the address in its `listen`.
    fn start(site: &mut Site, upstream: &str, server: &str) -> Self {
        Self::with(site, |address| {
            format!(
                "upstream nodes {{ {upstream} }}\n\
                 server {{ listen {address} {server} location / {{ proxy_pass http://nodes; }} }}"
            )
        })
    }

    /// The configuration of the manual, with these nodes.
    fn of_manual(site: &mut Site, upstream: &str) -> Self {
        let manual = include_str!("../../../docs/reference/proxies.md");
        let (_, rest) = manual.split_once("```nginx").unwrap();
        let (config, _) = rest.split_once("```").unwrap();
        let (_, behind_upstream) = config.split_once('}').unwrap();
        Self::with(site, |address| {
            let rest = behind_upstream.replace("listen 3000", &format!("listen {address}"));
            format!("upstream biplane {{ {upstream} }} {rest}")
        })
    }

    /// Takes the site's commands at an IP address on which no node listens. `http` makes the
    /// content of that block from the address.
    fn with(site: &mut Site, http: impl Fn(&str) -> String) -> Self {
        let port = ClaimedPort::any();
        site.address = format!("127.0.0.7:{}", port.port());
        let folders = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|name| format!("{name}_temp_path nginx-temp;"));
        let config = format!(
            "daemon off; master_process off; pid nginx.pid; events {{}}\n\
             http {{ access_log off; {} {} }}",
            folders.concat(),
            http(&site.address)
        );
        std::fs::write(site.cluster.folder().join("nginx.conf"), config).unwrap();
        // It ends when its input closes, also after a panic.
        let script = "PATH=$PATH:/usr/sbin; nginx -p \"$PWD\" -e stderr -c nginx.conf & \
                      read -r _; kill $!; wait";
        let shell = Command::new("sh")
            .args(["-c", script])
            .current_dir(site.cluster.folder())
            .stdin(Stdio::piped())
            .spawn()
            .unwrap();
        wait_until("nginx", LIMIT, || {
            TcpStream::connect(&site.address).map_err(|error| error.to_string())
        });
        Self { shell, _port: port }
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        let _ = self.shell.wait();
    }
}

/// A way to `node` that hangs up in place of the answer to a DELETE, after `meanwhile`.
fn losing_answers(node: SocketAddr, mut meanwhile: Command) -> SocketAddr {
    listen(move |mut caller| {
        // These requests have no body, and nginx sends one on each connection.
        let mut request = Vec::new();
        let mut byte = [0];
        while !request.ends_with(b"\r\n\r\n") && caller.read_exact(&mut byte).is_ok() {
            request.extend(byte);
        }
        let mut server = TcpStream::connect(node).unwrap();
        server.write_all(&request).unwrap();
        let mut answer = Vec::new();
        server.read_to_end(&mut answer).unwrap();
        if request.starts_with(b"DELETE") {
            assert!(meanwhile.output().unwrap().status.success())
        } else {
            drop(caller.write_all(&answer))
        }
    })
}

#[test]
#[ignore = "needs nginx: scripts/test-long system"]
fn a_request_that_nginx_repeats_deletes_nothing_more() {
    let mut site = Site::start(1);
    site.run("topic create s t --partitions 6");
    site.produce("s t --partition 0", "before\n");
    let node = site.cluster.ports(0).http.address;
    let produce = site.command("produce s t --partition 0");
    let mut meanwhile = Command::new("sh");
    meanwhile
        .args(["-c", "echo between | \"$0\" \"$@\""])
        .arg(produce.get_program());
    meanwhile.args(produce.get_args());
    meanwhile.env_clear().envs(
        produce
            .get_envs()
            .filter_map(|(name, value)| Some((name, value?))),
    );
    let losing = losing_answers(node, meanwhile);
    let upstream = format!("server {losing} max_fails=0; server {node} backup;");
    let _nginx = Nginx::start(&mut site, &upstream, ";");
    site.run("topic alter s t --partitions 4 --yes");
    assert_eq!(site.json("topic describe s t")["partitions_count"], 4);
    site.run("topic purge s t --yes");
    site.address = site.http(0);
    assert_eq!(site.run("consume s t"), "between\n");
}

/// A topic whose name nginx would change if it decoded the path.
const TOPIC: &str = "/streams/s/topics/a%2Fb";

/// Creates [`TOPIC`] with 9 partitions, of which the first has a full segment for each message.
fn fill_segments(site: &Site, messages: usize) {
    site.run("topic create s a/b --partitions 9 --segment-size 1MiB");
    for _ in 0..messages {
        site.produce("s a/b --partition 0 --raw", vec![b'x'; 1 << 20]);
    }
}

/// The status of a request such as `DELETE /purge`, below [`TOPIC`], at the site's address.
fn status_of(site: &Site, token: &str, line: &str, body: &Value) -> u16 {
    let line = line.replacen(' ', &format!(" {TOPIC}"), 1);
    let answer = web::call(site.address.parse().unwrap(), Some(token), &line, body);
    answer.unwrap().status
}

fn delete(site: &Site, rest: &str) -> u16 {
    status_of(site, site.token(), &format!("DELETE {rest}"), &Value::Null)
}

fn wait_for_first_offset(site: &Site, wanted: u64) {
    let poll = format!("GET {TOPIC}/messages?partition_id=0&kind=first&count=1");
    wait_until("the deletion of segments", LIMIT, || {
        let polled = site.call(0, site.token(), &poll, &Value::Null).json();
        let first = &polled["messages"][0]["header"]["offset"];
        (*first == wanted).then_some(()).ok_or(first.to_string())
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_deletion_of_segments_takes_the_first_offset_as_its_condition() {
    let site = Site::start(1);
    fill_segments(&site, 5);
    let segments =
        |offset: &str| format!("/partitions/0?segments_count=2&if_first_offset={offset}");
    assert_eq!(delete(&site, &segments("1")), 409);
    assert_eq!(delete(&site, &segments("0")), 204);
    assert!([204, 409].contains(&delete(&site, &segments("0"))));
    wait_for_first_offset(&site, 2);
    for (offset, status) in [
        ("0", 409),
        ("18446744073709551615", 409),
        ("", 400),
        ("-1", 400),
    ] {
        assert_eq!(delete(&site, &segments(offset)), status, "{offset}");
    }
    assert_eq!(delete(&site, "/purge?if_first_offset=2"), 400);
    let other = site.secret("user create other --monitor --with-token");
    let line = format!("DELETE {}", segments("0"));
    assert_eq!(status_of(&site, &other, &line, &Value::Null), 403);
    assert_eq!(delete(&site, &segments("2")), 204);
    wait_for_first_offset(&site, 4);
    site.audited("outcome=failed action=delete_segments");
}

#[test]
#[ignore = "needs nginx: scripts/test-long system"]
fn the_manuals_configuration_deletes_once_and_passes_a_node_that_is_down() {
    let mut site = Site::start(3);
    fill_segments(&site, 7);
    let [node, second, third] = [0, 1, 2].map(|node| site.cluster.ports(node).http.address);
    let partitions = |site: &Site| site.json("topic describe s a/b")["partitions_count"].clone();

    let losing = LossyProxy::start(node, Loss::Answer).address;
    let upstream = format!("server {losing} max_fails=0; server {node} backup;");
    let nginx = Nginx::of_manual(&mut site, &upstream);
    assert_eq!(delete(&site, "/partitions?partitions_count=2"), 502);
    assert_eq!(partitions(&site), 7);
    let conditional = "/partitions?partitions_count=2&if_partitions_count=7";
    assert_eq!(delete(&site, conditional), 409);
    assert_eq!(partitions(&site), 5);
    assert_eq!(delete(&site, "/partitions/0?segments_count=2"), 502);
    wait_for_first_offset(&site, 2);
    let conditional = "/partitions/0?segments_count=2&if_first_offset=2";
    assert!([204, 409].contains(&delete(&site, conditional)));
    wait_for_first_offset(&site, 4);
    drop(nginx);

    // Every request meets the stopped node first.
    let down = (site.cluster.primary() + 1) % 3;
    site.cluster.stop(&[down]);
    let upstream: String = ([node, second, third].iter().enumerate())
        .map(|(index, address)| {
            let role = if index == down {
                "max_fails=0"
            } else {
                "backup"
            };
            format!("server {address} {role};")
        })
        .collect();
    let _nginx = Nginx::of_manual(&mut site, &upstream);
    let message = json!({
        "partitioning": { "kind": "balanced", "value": "" },
        "messages": [{ "payload": "eA==" }],
    });
    for (line, body) in [
        ("GET ", Value::Null),
        ("POST /messages", message),
        ("POST /partitions", json!({ "partitions_count": 1 })),
        (
            "DELETE /partitions?partitions_count=1&if_partitions_count=6",
            Value::Null,
        ),
        (
            "DELETE /partitions/0?segments_count=1&if_first_offset=4",
            Value::Null,
        ),
        ("POST /consumer-groups", json!({ "name": "partitions" })),
        ("DELETE /consumer-groups/partitions", Value::Null),
        ("PUT ", json!({ "name": "a/b" })),
        ("DELETE /purge", Value::Null),
    ] {
        let status = status_of(&site, site.token(), line, &body);
        assert!(status < 300, "{line}: {status}");
    }
    site.run("topic alter s a/b --partitions 1 --yes");
    site.produce("s a/b", "last\n");
    assert_eq!(site.run("consume s a/b"), "last\n");
    assert_eq!(delete(&site, ""), 204);
}

#[test]
#[ignore = "needs nginx: scripts/test-long system"]
fn the_manuals_configuration_passes_a_silent_host_and_the_largest_body() {
    let mut site = Site::start(1);
    site.run("topic create s a/b");
    // A listener with a full backlog ignores new connections, as a host does that is off.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    socket2::SockRef::from(&silent).listen(0).unwrap();
    let off = silent.local_addr().unwrap();
    let connect = || TcpStream::connect_timeout(&off, Duration::from_millis(200)).ok();
    let _backlog = Vec::from_iter(std::iter::from_fn(connect));

    let node = site.cluster.ports(0).http.address;
    let upstream = format!("server {off} max_fails=0; server {node} backup;");
    let _nginx = Nginx::of_manual(&mut site, &upstream);
    let message = json!({
        "partitioning": { "kind": "balanced", "value": "" },
        "messages": [{ "payload": "eHh4".repeat(499_000) }],
    });
    for (line, body) in [("POST /messages", message), ("GET ", Value::Null)] {
        let began = Instant::now();
        let status = status_of(&site, site.token(), line, &body);
        assert!(status < 300, "{line}: {status}");
        assert!(began.elapsed() < Duration::from_secs(15), "{line}");
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn of_equal_requests_that_arrive_together_one_finds_what_it_expects() {
    let mut site = Site::start(3);
    site.run("topic create s t --partitions 9");
    // The writes of one token take turns.
    let tokens = [0, 1, 2, 3].map(|number| site.run(&format!("token create token-{number}")));
    let primary = site.cluster.primary();
    let node = site.cluster.ports(primary).http.address;
    let delete = |token: &str, rest: &str| {
        let request = WebRequest {
            method: "DELETE",
            target: &format!("/streams/s/topics/t{rest}"),
            bearer: Some(token.trim()),
            ..WebRequest::default()
        };
        web::send(node, &request).unwrap().status
    };
    for count in [9, 8, 7] {
        let rest = &format!("/partitions?partitions_count=1&if_partitions_count={count}");
        let mut statuses = thread::scope(|scope| {
            let requests = tokens
                .each_ref()
                .map(|token| scope.spawn(move || delete(token, rest)));
            requests.map(|request| request.join().unwrap())
        });
        statuses.sort_unstable();
        assert_eq!(statuses, [204, 409, 409, 409]);
    }
    for rest in ["?if_partitions_count=6", "/purge?if_incarnation=0"] {
        assert_eq!(delete(site.token(), rest), 400);
    }
}

#[test]
#[ignore = "needs nginx: scripts/test-long system"]
fn without_an_upgrade_messages_take_the_tcp_port_or_the_command_says_why_not() {
    let site = &mut Site::start(1);
    site.run("topic create s t");
    let node = site.cluster.ports(0).http.address;
    let produce = |site: &mut Site, upstream: &str, server: &str| {
        let _nginx = Nginx::start(site, &format!("server {upstream};"), server);
        feed(&mut site.command("produce s t"), b"a\n")
    };
    let like_envoy = "; if ($http_upgrade) { return 403; }";
    let hidden = forward_only(vec![node]);
    for server in [";", like_envoy] {
        assert_fails(
            produce(site, &node.to_string(), server),
            0,
            "passes no `Upgrade",
        );
        let output = produce(site, &hidden, server);
        assert!(!String::from_utf8_lossy(&output.stderr).contains("no progress"));
        assert_fails(output, 1, "passes no `Upgrade");
    }
    let nginx = Nginx::of_manual(site, &format!("server {hidden};"));
    let output = feed(&mut site.command("produce s t"), b"a\n");
    assert!(!text(&output).contains("Upgrade"), "{}", text(&output));
    printed(output);
    drop(nginx);

    let stranger = Site::start(1);
    let [own, other] =
        [&*site, &stranger].map(|site| format!("\"tcp\":{}", site.cluster.address(0).port()));
    let misleading = forward(move || node, vec![(own, other)]);
    assert_fails(
        produce(site, &misleading, ";"),
        1,
        "does not lead to this cluster",
    );

    let front = Certificate::issue(site.cluster.folder(), "front", "127.0.0.7", 365, None);
    let tls = format!(
        "ssl; ssl_certificate {:?}; ssl_certificate_key {:?};",
        front.cert, front.key
    );
    let _nginx = Nginx::start(site, &format!("server {node};"), &tls);
    site.address.insert_str(0, "https://");
    let words = format!("produce s t --cert-file {}", front.cert.display());
    assert_fails(feed(&mut site.command(&words), b"a\n"), 1, "has no TLS");
    site.address = site.http(0);
    assert_eq!(site.run("consume s t"), "a\na\na\n");
}
