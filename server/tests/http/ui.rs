//! The web UI: the files of its folder, and no others.

use std::fs;
use std::os::unix::fs::symlink;

use rustix::fs::{CWD, FileType, Mode, mknodat};

use crate::support::deployment::{Deployment, LIMIT, Listener, Setup};
use crate::support::web::{WebAnswer, WebRequest, send};
use crate::support::{Random, TestFolder, ensure, wait_until};

struct Node(Deployment);

impl Node {
    fn start(http: &str) -> Self {
        let mut node = Self(Deployment::new(Setup {
            listeners: &[Listener::Http],
            ..Setup::single(&format!("[http]\n{http}"))
        }));
        node.0.start(0);
        wait_until("a ping", LIMIT, || node.send("GET", "/ping"));
        node
    }

    fn send(&self, method: &str, target: &str) -> Result<WebAnswer, String> {
        let request = WebRequest::new(method, target, None);
        send(self.0.ports(0).http.address, &request)
    }

    fn get(&self, target: &str) -> WebAnswer {
        self.send("GET", target).unwrap()
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_folder_is_served_and_nothing_outside_it() {
    let folder = TestFolder::new();
    let (outside, ui) = (folder.path(), folder.path().join("ui"));
    let large = Random::new(1).bytes(300_000);
    fs::create_dir_all(ui.join("_app")).unwrap();
    fs::create_dir(outside.join("ui-old")).unwrap();
    for (name, content) in [
        ("ui/index.html", &b"index"[..]),
        ("ui/_app/a b.css", b"style"),
        ("ui/large.unknown-kind", &large),
        ("ui/.env", b"secret"),
        ("ui-old/secret.txt", b"secret"),
        ("secret.txt", b"secret"),
        ("secret", b"secret"),
    ] {
        fs::write(outside.join(name), content).unwrap();
    }
    for (link, target) in [
        ("inside.css", "_app/a b.css"),
        ("out.txt", "../secret.txt"),
        ("old.txt", "../ui-old/secret.txt"),
        ("up", ".."),
        ("loop.txt", "loop.txt"),
    ] {
        symlink(target, ui.join(link)).unwrap();
    }
    mknodat(CWD, ui.join("pipe.txt"), FileType::Fifo, Mode::RWXU, 0).unwrap();
    let node = Node::start(&format!("web_ui = true\nweb_ui_path = {ui:?}"));
    for (target, kind, body) in [
        ("/ui", "text/html", &b"index"[..]),
        ("/ui/", "text/html", b"index"),
        ("/ui/dashboard/streams?page=1.5", "text/html", b"index"),
        ("/ui/_app", "text/html", b"index"),
        ("/ui/up/secret", "text/html", b"index"),
        ("/ui/_app/a%20b.css", "text/css", b"style"),
        ("/ui/inside.css", "text/css", b"style"),
        ("/ui/large.unknown-kind", "application/octet-stream", &large),
    ] {
        let answer = node.get(target);
        assert_eq!(
            (answer.status, answer.header("content-type")),
            (200, Some(kind))
        );
        assert!(answer.body == body, "{target}");
        assert_eq!(
            (answer.header("iggy-view"), answer.header("vary")),
            (None, None)
        );
    }
    let absolute = format!("/{}", outside.join("secret.txt").display());
    for name in [
        "missing.js",
        ".env",
        "%2eenv",
        "../secret.txt",
        "%2e%2e/secret",
        "..%2fsecret.txt",
        "%252e%252e/secret.txt",
        "_app/../../secret.txt",
        "..%5csecret.txt",
        "index.html%00",
        "%ff",
        "out.txt",
        "old.txt",
        "up/secret.txt",
        "loop.txt",
        "pipe.txt",
        &absolute,
    ] {
        let answer = node.get(&format!("/ui/{name}"));
        assert_eq!(
            (answer.status, &*answer.text()),
            (404, "Not Found"),
            "{name}"
        );
    }
    let head = node.send("HEAD", "/ui/large.unknown-kind").unwrap();
    assert_eq!(
        (head.header("content-length"), head.body.len()),
        (Some("300000"), 0)
    );
    assert_eq!(node.send("POST", "/ui").unwrap().status, 405);
    assert_eq!(node.get("/uix").status, 404);
    assert!(node.get("/").text().contains("<title>"), "the cluster page");
    fs::remove_file(ui.join("index.html")).unwrap();
    assert_eq!(node.get("/ui/inside.css").status, 404);
}

#[test]
fn without_a_folder_the_node_boots_and_warns() {
    let node = Node::start("web_ui = true");
    assert_eq!(node.get("/ui").status, 404);
    wait_until("the warning", LIMIT, || {
        let log = node.0.log(0);
        ensure(log.contains("set http.web_ui_path"), log)
    });
}
