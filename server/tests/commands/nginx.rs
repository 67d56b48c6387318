//! Commands behind nginx, which by default repeats a DELETE and passes no `Upgrade`.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::thread;

use super::reach::{forward, forward_only};
use super::site::{Site, assert_fails, feed};
use crate::support::deployment::LIMIT;
use crate::support::ports::ClaimedPort;
use crate::support::wait_until;
use crate::support::web::{self, WebRequest};
use crate::support::web_tls::Certificate;

struct Nginx {
    shell: Child,
    _port: ClaimedPort,
}

impl Nginx {
    /// Takes the site's commands at an IP address on which no node listens. `server` follows the
    /// address in its `listen`.
    fn start(site: &mut Site, upstream: &str, server: &str) -> Self {
        let port = ClaimedPort::any();
        site.address = format!("127.0.0.7:{}", port.port());
        let folders = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|name| format!("{name}_temp_path nginx-temp;"));
        let config = format!(
            "daemon off; master_process off; pid nginx.pid; events {{}}\n\
             http {{ access_log off; {} upstream nodes {{ {upstream} }}\n\
             server {{ listen {} {server} location / {{ proxy_pass http://nodes; }} }} }}",
            folders.concat(),
            site.address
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
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for mut caller in listener.incoming().flatten() {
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
        }
    });
    address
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
    let manual = include_str!("../../../docs/commands.md");
    let (_, rest) = manual.split_once("```nginx").unwrap();
    let (lines, _) = rest.split_once("```").unwrap();
    assert_fails(produce(site, &hidden, &format!(";{lines}")), 0, "");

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
