//! What an operator asks of a deployment: the health routes, the metrics, `biplane status` and
//! `biplane recover`, and logins.

use std::process::{Command, Output, Stdio};
use std::thread;

use serde_json::{Value, json};

use super::{Deployment, PROBE_PAUSE};
use crate::support::raw_client::{RawClient, RawError};
use crate::support::unwrapped;
use crate::support::web::{self, WebAnswer, WebRequest};
use crate::support::{Credential, PASSWORD, USER};

impl Deployment {
    /// What each running node answers at `/health/ready`, for a failure report.
    pub(super) fn readiness(&self) -> String {
        let line = |node: usize| match self.get(node, "/health/ready", None) {
            Ok(answer) => format!("node {node}: {} {}\n", answer.status, answer.text()),
            Err(error) => format!("node {node}: {error}\n"),
        };
        self.running().into_iter().map(line).collect()
    }

    pub(crate) fn get(
        &self,
        node: usize,
        target: &str,
        bearer: Option<&str>,
    ) -> Result<WebAnswer, String> {
        let request = WebRequest::new("GET", target, bearer);
        web::send(self.ports(node).http.address, &request)
    }

    /// Repeats a request while the node answers 503. All but a `GET` carry the body.
    pub(crate) fn ask_until_served(
        &mut self,
        node: usize,
        request: WebRequest<'_>,
        body: &Value,
    ) -> WebAnswer {
        let body = body.to_string();
        let mut request = request.with_json(&body);
        request.body.take_if(|_| request.method == "GET");
        let what = format!("{} {}", request.method, request.target);
        self.wait(&what, |cluster| {
            match web::send(cluster.ports(node).http.address, &request)? {
                answer if answer.status == 503 => Err(answer.text()),
                answer => Ok(answer),
            }
        })
    }

    /// One login of the root user over HTTP.
    pub(crate) fn http_login(&self, node: usize) -> Result<WebAnswer, String> {
        let body = json!({ "username": USER, "password": PASSWORD });
        self.post(node, "/users/login", None, &body)
    }

    pub(crate) fn post(
        &self,
        node: usize,
        target: &str,
        bearer: Option<&str>,
        body: &Value,
    ) -> Result<WebAnswer, String> {
        let body = body.to_string();
        let request = WebRequest::new("POST", target, bearer).with_json(&body);
        web::send(self.ports(node).http.address, &request)
    }

    /// Makes a personal access token the credential from now on. It spares clients that
    /// reconnect all the time the password hashes.
    pub(crate) fn issue_access_token(&mut self, node: usize) {
        let bearer = self.renew_token(node);
        let mut attempt = 0;
        let answer = self.wait("a personal access token", |this| {
            attempt += 1;
            let body = json!({ "name": format!("test-{attempt}"), "expiry": 0 });
            success(this.post(node, "/personal-access-tokens", Some(&bearer), &body)?)
        });
        let token = answer.json()["token"].as_str().expect("a token").to_owned();
        self.credential = Credential::Token(token);
    }

    /// The token of [`Deployment::issue_access_token`].
    pub(crate) fn access_token(&self) -> &str {
        match &self.credential {
            Credential::Token(token) => token,
            Credential::Password => panic!("no token was issued"),
        }
    }

    /// Logs in over HTTP at `node`; [`Deployment::get_as_root`] uses that token from now on.
    pub(crate) fn renew_token(&mut self, node: usize) -> String {
        let answer = self.wait("an HTTP login", |this| success(this.http_login(node)?));
        self.token.insert(answer.token().expect("a token")).clone()
    }

    pub(crate) fn get_as_root(&self, node: usize, target: &str) -> Result<WebAnswer, String> {
        self.get(node, target, Some(self.token.as_ref().expect("a login")))
    }

    /// What `node` reports at `/status`.
    pub(crate) fn report(&self, node: usize) -> Result<Value, String> {
        Ok(success(self.get_as_root(node, "/status")?)?.json())
    }

    /// The value of a series at `/metrics`, named with its labels.
    pub(crate) fn metric(&self, node: usize, series: &str) -> Result<f64, String> {
        let text = success(self.get_as_root(node, "/metrics")?)?.text();
        let value = |line: &str| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok();
        let found = text.lines().find_map(value);
        found.ok_or_else(|| format!("node {node} has no series {series}"))
    }

    /// Waits until `/health/ready` of `node` answers 200.
    pub(crate) fn wait_ready(&mut self, node: usize) {
        self.wait(&format!("node {node} to be ready"), |this| {
            success(this.get(node, "/health/ready", None)?)
        });
    }

    /// Waits until `node` reports a warning with this code, and returns its message.
    pub(crate) fn wait_warning(&mut self, node: usize, code: &str) -> String {
        self.wait(code, |this| {
            let warnings = &this.report(node)?["warnings"];
            let mut all = warnings.as_array().into_iter().flatten();
            let found = all.find(|warning| warning["code"] == code);
            let message = found.and_then(|warning| warning["message"].as_str());
            message.map(str::to_owned).ok_or(warnings.to_string())
        })
    }

    /// Waits for each running node in turn.
    pub(crate) fn wait_all_ready(&mut self) {
        for node in self.running() {
            self.wait_ready(node);
        }
    }

    /// Runs `biplane status` against `node`. Its standard output is [`unwrapped`].
    pub(crate) fn status(&self, node: usize) -> Output {
        let mut command = Command::new(&self.nodes[node].program);
        let address = self.ports(node).http.address.to_string();
        command.args(["status", "--address", &address]);
        match &self.credential {
            Credential::Token(token) => command.env("BIPLANE_TOKEN", token),
            Credential::Password => command
                .env("BIPLANE_USERNAME", USER)
                .env("BIPLANE_PASSWORD", PASSWORD)
                .env_remove("BIPLANE_TOKEN"),
        };
        let output = command.output().expect("the command runs");
        let stdout = unwrapped(&String::from_utf8_lossy(&output.stdout)).into_bytes();
        Output { stdout, ..output }
    }

    /// Returns `biplane may-stop` for `node`, without the node's variables.
    pub(crate) fn may_stop(&self, node: usize) -> Command {
        let mut command = Command::new(&self.nodes[node].program);
        command.args(["may-stop", "--replica-id", &node.to_string()]);
        command.arg("--config").arg(self.config(node));
        command.arg("--data").arg(self.data(node));
        command.env("IGGY_ENV_PATH", "/dev/null");
        command
    }

    /// Waits until `biplane status` against `node` exits 0.
    pub(crate) fn wait_status(&mut self, node: usize) {
        self.wait("biplane status to exit 0", |this| {
            let output = this.status(node);
            if output.status.success() {
                return Ok(());
            }
            // A process and a dozen requests each time.
            thread::sleep(PROBE_PAUSE);
            Err(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
        });
    }

    /// Runs `biplane recover` on the data of `node`, which is down.
    pub(crate) fn recover(&self, node: usize, words: &[&str]) {
        assert!(self.nodes[node].process.is_none(), "node {node} still runs");
        let output = Command::new(&self.nodes[node].program)
            .arg("recover")
            .args(words)
            .arg("--data")
            .arg(self.data(node))
            .stdin(Stdio::null())
            .output()
            .expect("the command runs");
        assert!(output.status.success(), "recover {words:?}: {output:?}");
        if words.contains(&"force-lead") {
            self.outages.record_forced_lead();
        }
        self.note_forgetting();
    }

    /// The metadata primary that these nodes agree on, which is one of them.
    pub(crate) fn primary_among(&mut self, nodes: &[usize]) -> usize {
        self.wait(&format!("a primary among {nodes:?}"), |this| {
            let mut named = Vec::new();
            for node in nodes {
                let group = &this.report(*node)?["metadata"];
                if group["status"] != "normal" {
                    return Err(format!("node {node} is in status {}", group["status"]));
                }
                let number = |key: &str| group[key].as_u64().expect("a number");
                named.push((number("primary") as usize, number("view")));
            }
            let agreed = named.iter().all(|other| *other == named[0]);
            if agreed && nodes.contains(&named[0].0) {
                return Ok(named[0].0);
            }
            Err(format!("they name {named:?}"))
        })
    }

    /// The metadata primary that all running nodes agree on.
    pub(crate) fn primary(&mut self) -> usize {
        self.primary_among(&self.running())
    }

    /// One attempt to log in at `node`.
    pub(crate) fn login(&self, node: usize) -> Result<RawClient, RawError> {
        RawClient::login_with(self.address(node), &self.credential)
    }

    /// Waits until each running node takes a login and answers a ping. It needs no HTTP.
    pub(crate) fn wait_serving(&mut self) {
        for node in self.running() {
            self.raw(node).ping().expect("a ping is answered");
        }
    }

    /// A logged-in connection that stays with `node`.
    pub(crate) fn raw(&mut self, node: usize) -> RawClient {
        self.wait(&format!("a login at node {node}"), |this| {
            this.login(node).map_err(|error| error.to_string())
        })
    }
}

/// The answer if its status is 200.
pub(crate) fn success(answer: WebAnswer) -> Result<WebAnswer, String> {
    match answer.status {
        200 => Ok(answer),
        status => Err(format!("{status} {}", answer.text())),
    }
}
