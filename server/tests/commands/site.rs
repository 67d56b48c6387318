//! A cluster, and a user with a home of their own who runs commands against it.

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use serde_json::{Value, json};

use crate::support::deployment::{Deployment, Setup};
use crate::support::dev_cluster::text;
use crate::support::web::{self, WebAnswer};
use crate::support::{ensure, server, wait_until};

const LINE_LIMIT: Duration = Duration::from_secs(60);

/// Makes `command` forget all that the developer has set. With nothing to log in with, a command
/// ends before it contacts the default address.
pub(super) fn isolate<'a>(command: &'a mut Command, home: &Path) -> &'a mut Command {
    for name in ["ADDRESS", "PROFILE", "USERNAME", "PASSWORD", "TOKEN"] {
        command.env_remove(format!("BIPLANE_{name}"));
    }
    command.env("BIPLANE_HOME", home).stdin(Stdio::null())
}

pub(super) fn feed(command: &mut Command, input: &[u8]) -> Output {
    let command = command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut process = command.stderr(Stdio::piped()).spawn().unwrap();
    let mut pipe = process.stdin.take().unwrap();
    std::thread::scope(|scope| {
        // The command may end before it has read all.
        scope.spawn(move || pipe.write_all(input));
        process.wait_with_output().unwrap()
    })
}

#[track_caller]
pub(super) fn printed(output: Output) -> String {
    assert!(output.status.success(), "{}", text(&output));
    String::from_utf8(output.stdout).unwrap()
}

#[track_caller]
pub(super) fn assert_fails(output: Output, code: i32, reason: &str) {
    let told = text(&output);
    assert_eq!(output.status.code(), Some(code), "{told}");
    assert!(told.contains(reason), "{told}");
}

pub(super) fn numbers(range: std::ops::Range<u64>) -> String {
    range.map(|number| format!("{number}\n")).collect()
}

pub(super) struct Site {
    pub(super) cluster: Deployment,
    /// `BIPLANE_ADDRESS`.
    pub(super) address: String,
}

impl Site {
    pub(super) fn start(nodes: usize) -> Self {
        Self::of(Deployment::new(Setup::new(nodes)))
    }

    pub(super) fn of(mut cluster: Deployment) -> Self {
        cluster.start_all();
        cluster.wait_all_ready();
        cluster.issue_access_token(0);
        let address = cluster.ports(0).http.address.to_string();
        Self { cluster, address }
    }

    pub(super) fn http(&self, node: usize) -> String {
        self.cluster.ports(node).http.address.to_string()
    }

    /// Without address and credentials.
    pub(super) fn bare(&self, words: &str) -> Command {
        let mut command = Command::new(server::program_under_test());
        isolate(
            command.args(words.split(' ')),
            &self.cluster.folder().join("home"),
        );
        command
    }

    pub(super) fn token(&self) -> &str {
        self.cluster.access_token()
    }

    /// As root.
    pub(super) fn command(&self, words: &str) -> Command {
        let mut command = self.bare(words);
        command
            .env("BIPLANE_ADDRESS", &self.address)
            .env("BIPLANE_TOKEN", self.token());
        command
    }

    pub(super) fn output(&self, words: &str) -> Output {
        self.command(words).output().unwrap()
    }

    #[track_caller]
    pub(super) fn run(&self, words: &str) -> String {
        printed(self.output(words))
    }

    #[track_caller]
    pub(super) fn json(&self, words: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{words} --json"))).unwrap()
    }

    #[track_caller]
    pub(super) fn produce(&self, words: &str, input: impl AsRef<[u8]>) -> String {
        printed(feed(
            &mut self.command(&format!("produce {words}")),
            input.as_ref(),
        ))
    }

    /// A probe for whether the first consumer of a topic keeps messages from retention.
    pub(super) fn holds_messages(&self, topic: &str) -> Result<(), String> {
        let lag = self.json(&format!("lag {topic}"));
        ensure(lag["consumers"][0]["held_bytes"].as_u64() > Some(0), lag)
    }

    /// One HTTP request, such as `GET /streams`.
    pub(super) fn call(&self, node: usize, bearer: &str, line: &str, body: &Value) -> WebAnswer {
        let address = self.cluster.ports(node).http.address;
        web::call(address, Some(bearer), line, body).unwrap()
    }

    /// The password or token that a command prints.
    #[track_caller]
    pub(super) fn secret(&self, words: &str) -> String {
        self.run(words).trim().to_owned()
    }

    /// Trades a token for one of the HTTP API.
    #[track_caller]
    pub(super) fn trade(&self, node: usize, route: &str, token: &str) -> String {
        let (line, body) = (format!("POST {route}"), json!({ "token": token }));
        self.call(node, "", &line, &body).token().expect("a token")
    }

    pub(super) fn logs(&self) -> String {
        self.cluster
            .all()
            .map(|node| self.cluster.log(node))
            .collect()
    }

    /// The audit lines of all nodes that have these fields, written like `user=iggy token=`.
    pub(super) fn audit(&self, fields: &str) -> Vec<String> {
        let quoted = |field: &str| format!(" {}\"", field.replacen('=', "=\"", 1));
        let mut wanted = Vec::from_iter(fields.split_whitespace().map(quoted));
        wanted.push(" biplane_audit: ".to_owned());
        let logs = self.logs();
        let lines = logs
            .lines()
            .filter(|line| wanted.iter().all(|part| line.contains(part)));
        lines.map(str::to_owned).collect()
    }

    /// Waits for the first such line.
    pub(super) fn audited(&self, fields: &str) -> String {
        wait_until(fields, LINE_LIMIT, || {
            self.audit(fields)
                .into_iter()
                .next()
                .ok_or_else(|| self.audit("").join("\n"))
        })
    }

    /// What a terminal gets from `biplane WORDS` while somebody types `keys` at its prompt.
    pub(super) fn on_terminal(&self, like: &Command, prompt: &str, keys: &str) -> (bool, String) {
        self.on_terminal_after(like, prompt, || (), keys)
    }

    /// The same, and `meanwhile` happens while the prompt waits.
    pub(super) fn on_terminal_after(
        &self,
        like: &Command,
        prompt: &str,
        meanwhile: impl FnOnce(),
        keys: &str,
    ) -> (bool, String) {
        let quoted = |word: &std::ffi::OsStr| format!("'{}'", word.display());
        let words = std::iter::once(like.get_program()).chain(like.get_args());
        let line = words.map(quoted).collect::<Vec<_>>().join(" ");
        let screen = self.cluster.folder().join("screen");
        let mut script = Command::new("script");
        script
            .args(["-qec", &line, "/dev/null"])
            .env("SHELL", "/bin/sh");
        for (name, value) in like.get_envs() {
            match value {
                Some(value) => script.env(name, value),
                None => script.env_remove(name),
            };
        }
        script
            .stdin(Stdio::piped())
            .stdout(std::fs::File::create(&screen).unwrap());
        let mut process = script.spawn().expect("`script` of util-linux");
        let mut keyboard = process.stdin.take().unwrap();
        let shown = || std::fs::read_to_string(&screen).unwrap();
        wait_until(prompt, crate::support::deployment::LIMIT, || {
            shown().contains(prompt).then_some(()).ok_or_else(shown)
        });
        meanwhile();
        keyboard.write_all(keys.as_bytes()).unwrap();
        (process.wait().unwrap().success(), shown())
    }
}
