//! The files of the cluster page: all are served, and none can load or run anything else.
//! `scripts/test-long page` tries the page in a browser.

use crate::support::web_cluster::WebCluster;
use crate::tidy::{files, read, root};

#[test]
fn every_file_is_served_under_a_policy_that_allows_no_other_code() {
    let cluster = WebCluster::start(1, "");
    let kinds = [
        (".html", "text/html"),
        (".js", "text/javascript"),
        (".css", "text/css"),
        (".svg", "image/svg+xml"),
    ];
    let folder = root().join("server/src/driver/http/page");
    for (ending, content_type) in kinds {
        let sources = files(&folder, &[ending]);
        assert!(!sources.is_empty(), "{ending}");
        for source in sources {
            let name = source.file_name().expect("a name").to_string_lossy();
            let answer = cluster
                .get(0, &format!("/page/{name}"), None)
                .expect("an answer");
            let text = answer.text();
            assert_eq!(text, read(&source), "{name}");
            let served_as = answer.header("content-type").expect("a type");
            assert!(served_as.starts_with(content_type), "{name}: {served_as}");
            let policy = answer.header("content-security-policy").expect("a policy");
            assert!(policy.starts_with("default-src 'none'; script-src 'self';"));
            assert!(!policy.contains("unsafe"), "{policy}");
            let without_namespace = text.replace("http://www.w3.org/2000/svg", "");
            for word in ["://", "innerHTML", "eval(", "auto_commit", "PUT", "DELETE"] {
                assert!(!without_namespace.contains(word), "{name}: {word}");
            }
            // The page only looks: all is GET but the request for a token.
            let methods = text.matches("method:").count();
            assert_eq!(methods, usize::from(name == "session.js"), "{name}");
            assert!(text.lines().count() <= 600, "{name} is too long");
            assert!(
                text.lines().all(|line| line.len() <= 100),
                "{name} is too wide"
            );
        }
    }
    let index = cluster.get(0, "/", None).expect("an answer");
    assert_eq!(index.text(), read(&folder.join("index.html")));
    for target in ["/page/none.js", "/page/", "/page/..%2Fpage.rs"] {
        assert_eq!(cluster.get(0, target, None).expect("an answer").status, 404);
    }
}
