//! A deployment as clients of HTTP or HTTPS see it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::deployment::{Deployment, Setup, success};
use super::web::{WebAnswer, WebRequest, bytes, send};
use super::web_tls::Certificate;
use super::{PASSWORD, USER, wait_until};

const SERVING_LIMIT: Duration = Duration::from_secs(120);

/// One or three nodes that accept each other's tokens.
pub(crate) struct WebCluster {
    pub(crate) nodes: Deployment,
    /// What the nodes show, where they speak TLS.
    tls: Option<Arc<Certificate>>,
}

impl WebCluster {
    /// Starts `count` nodes with `more` sections, and waits until each of them is ready.
    pub(crate) fn start(count: usize, more: &str) -> Self {
        let mut cluster = Self::launch(count, more);
        cluster.wait_ready();
        cluster
    }

    /// As [`Self::start`], with what `edit` makes of the configuration.
    pub(crate) fn start_edited(count: usize, edit: impl Fn(String) -> String) -> Self {
        let mut cluster = Self::launch_with(count, "", None, edit);
        cluster.wait_ready();
        cluster
    }

    /// Starts `count` nodes and waits for nothing.
    pub(crate) fn launch(count: usize, more: &str) -> Self {
        Self::launch_with(count, more, None, |text| text)
    }

    /// Starts `count` nodes that speak TLS and waits for nothing.
    pub(crate) fn launch_tls(count: usize, tls: Arc<Certificate>) -> Self {
        // The tests of TLS rely on the primary that they have looked up, and stop no node.
        let without_elections = |text: String| {
            text.replace("heartbeat_timeout = \"2s\"", "heartbeat_timeout = \"60s\"")
        };
        Self::launch_with(count, &tls.section(), Some(tls), without_elections)
    }

    fn launch_with(
        count: usize,
        more: &str,
        tls: Option<Arc<Certificate>>,
        edit: impl Fn(String) -> String,
    ) -> Self {
        let mut nodes = Deployment::new(Setup {
            name: "web",
            sections: more.to_owned(),
            shared_secret: count > 1,
            ..Setup::new(count)
        });
        nodes.edit_configs(edit);
        nodes.start_all();
        Self { nodes, tls }
    }

    /// Waits until every running node is ready and names a primary.
    pub(crate) fn wait_ready(&mut self) {
        for node in self.nodes.running() {
            wait_until(&format!("node {node} to be ready"), SERVING_LIMIT, || {
                self.nodes.supervise();
                success(self.get(node, "/health/ready", None)?)
            });
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.nodes.len()
    }

    /// HTTP address of `node`.
    pub(crate) fn address(&self, node: usize) -> SocketAddr {
        self.nodes.ports(node).http.address
    }

    pub(crate) fn get(
        &self,
        node: usize,
        target: &str,
        bearer: Option<&str>,
    ) -> Result<WebAnswer, String> {
        let request = WebRequest::new("GET", target, bearer);
        self.send(node, &request)
    }

    /// Sends a request on a connection of its own, over TLS where the nodes speak it.
    pub(crate) fn send(&self, node: usize, request: &WebRequest<'_>) -> Result<WebAnswer, String> {
        let address = self.address(node);
        match &self.tls {
            Some(tls) => tls.raw(address, &bytes(address, request)),
            None => send(address, request),
        }
    }

    pub(crate) fn json(
        &self,
        node: usize,
        method: &str,
        target: &str,
        bearer: Option<&str>,
        body: &str,
    ) -> WebAnswer {
        let request = WebRequest::new(method, target, bearer).with_json(body);
        self.send(node, &request).expect("an answer")
    }

    /// A token of a user.
    pub(crate) fn token(&self, node: usize, username: &str, password: &str) -> String {
        let body = format!(r#"{{"username":"{username}","password":"{password}"}}"#);
        let answer = self.json(node, "POST", "/users/login", None, &body);
        assert_eq!(answer.status, 200, "{}", answer.text());
        answer.token().expect("a token")
    }

    /// A token of the root user.
    pub(crate) fn root(&self) -> String {
        self.token(0, USER, PASSWORD)
    }

    /// The node that leads the metadata group, as `node` sees it.
    pub(crate) fn primary(&self, node: usize, token: &str) -> Option<usize> {
        let answer = self.get(node, "/cluster/metadata", Some(token)).ok()?;
        let json = answer.json();
        let nodes = json["nodes"].as_array()?.clone();
        nodes.iter().position(|node| node["role"] == "leader")
    }

    /// What the nodes have logged.
    pub(crate) fn logs(&self) -> String {
        self.nodes.all().map(|node| self.nodes.log(node)).collect()
    }
}
