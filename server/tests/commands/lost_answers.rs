//! Every command that changes the cluster reports success, and acts once, when answers are lost.

use std::collections::{BTreeSet, HashSet};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::process::Output;
use std::sync::{Arc, Mutex};
use std::thread;

use super::site::{Site, assert_fails, feed, numbers, printed};
use crate::support::background::Background;
use crate::support::deployment::{Deployment, LIMIT, Setup};
use crate::support::dev_cluster::text;
use crate::support::relay::listen;
use crate::support::wait_until;

/// Commands that send no change to a cluster over HTTP, with all their subcommands. `bench` is a
/// measurement, which a fault should end, and `refill` changes something only beside Apache Iggy.
const WITHOUT_CHANGES: &str = "dev,serve,init,config,profile,status,topics,lag,may-stop,verify,\
    restore,recover,bench,inspect,completions,consume,refill,topic list,topic describe,stream list,\
    group list,group describe,user list,user describe,token list,export";

/// What a proxy does with the first of equal changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Loss {
    /// It hangs up in place of the answer.
    Answer,
    /// It hangs up before the node has the request.
    Request,
    /// Like nginx, it sends a PUT or DELETE again, and answers 502 to a POST.
    Repeat,
}

/// A proxy in front of one node.
pub(super) struct LossyProxy {
    pub(super) address: SocketAddr,
    /// The request lines of the changes that it has hit.
    hit: Arc<Mutex<HashSet<String>>>,
}

impl LossyProxy {
    pub(super) fn start(node: SocketAddr, loss: Loss) -> Self {
        let hit = Arc::new(Mutex::new(HashSet::new()));
        let shared = Arc::clone(&hit);
        let address = listen(move |caller| {
            let hit = Arc::clone(&shared);
            thread::spawn(move || carry(caller, node, loss, &hit));
        });
        Self { address, hit }
    }

    /// The number of changes that it has hit since the last call. It will hit those again.
    pub(super) fn take_hits(&self) -> usize {
        self.hit.lock().unwrap().drain().count()
    }
}

/// Carries one request, which asks for its connection to be closed or upgraded.
fn carry(
    mut caller: TcpStream,
    node: SocketAddr,
    loss: Loss,
    hit: &Mutex<HashSet<String>>,
) -> io::Result<()> {
    let mut reader = BufReader::new(caller.try_clone()?);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") && reader.read_line(&mut head)? > 0 {}
    let line = head.lines().next().unwrap_or_default().to_owned();
    if line.starts_with("HEAD /ping") {
        return caller.write_all(b"HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n");
    }
    let is_change = !line.starts_with("GET") && !line.starts_with("POST /users/login");
    if !is_change || !hit.lock().unwrap().insert(line.clone()) {
        let mut server = TcpStream::connect(node)?;
        server.write_all(head.as_bytes())?;
        let mut answers = server.try_clone()?;
        thread::spawn(move || io::copy(&mut reader, &mut server));
        io::copy(&mut answers, &mut caller)?;
        return caller.shutdown(Shutdown::Both);
    }
    let lowercase = head.to_lowercase();
    let length = lowercase
        .lines()
        .find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |text| text.parse().unwrap())];
    reader.read_exact(&mut body)?;
    let exchange = || -> io::Result<Vec<u8>> {
        let mut server = TcpStream::connect(node)?;
        server.write_all(&[head.as_bytes(), &body].concat())?;
        let mut answer = Vec::new();
        server.read_to_end(&mut answer)?;
        Ok(answer)
    };
    if loss != Loss::Request {
        exchange()?;
    }
    match loss {
        Loss::Answer | Loss::Request => Ok(()),
        Loss::Repeat if line.starts_with("POST") => {
            caller.write_all(b"HTTP/1.1 502 Bad Gateway\r\ncontent-length: 0\r\n\r\n")
        }
        Loss::Repeat => caller.write_all(&exchange()?),
    }
}

/// A site whose own commands go straight to a node, and a proxy for the commands under test.
struct Scene {
    site: Site,
    proxy: LossyProxy,
    /// The command lines that have met a loss.
    tried: Vec<String>,
}

impl Scene {
    #[track_caller]
    fn output(&mut self, words: &str, input: &str) -> Output {
        let mut command = self.site.command(words);
        command.env("BIPLANE_ADDRESS", self.proxy.address.to_string());
        let output = feed(&mut command, input.as_bytes());
        assert!(self.proxy.take_hits() > 0, "{words}: {}", text(&output));
        self.tried.push(format!("{words} "));
        output
    }

    /// Runs a command that must succeed, and returns what it prints.
    #[track_caller]
    fn feed(&mut self, words: &str, input: &str) -> String {
        let output = self.output(words, input);
        assert!(output.status.success(), "{words}: {}", text(&output));
        printed(output).trim().to_owned()
    }

    #[track_caller]
    fn run(&mut self, words: &str) -> String {
        self.feed(words, "")
    }

    fn is_valid(&self, token: &str) -> bool {
        let output = self.site.output(&format!("token list --token={token}"));
        output.status.success()
    }

    fn change_topics(&mut self) {
        self.run("topic create s t --partitions 6");
        assert_fails(self.output("topic create s t", ""), 1, "exists already");
        for count in [4, 5] {
            self.run(&format!("topic alter s t --partitions {count} --yes"));
            let topic = self.site.json("topic describe s t");
            assert_eq!(topic["partitions_count"], count);
        }
        self.run("topic alter s t --name u --retention 9d --yes");
        self.site.produce("s u", "purged\n");
        self.run("topic purge s u --yes");
        assert_eq!(self.site.run("consume s u"), "");
        self.feed("produce s t --create", &numbers(0..10));

        self.site.run("consume s t --group g");
        self.run("group seek s t g --to -3 --yes");
        assert_eq!(self.site.run("consume s t --group g"), numbers(7..10));
        self.run("group seek s t g --to 4 --yes");
        self.run("topic copy s t s copied");
        assert_eq!(self.site.run("consume s copied --group g"), numbers(4..10));
        self.run("group delete s t g --yes");
        self.run("group create s t new");
        self.site.run("group delete s t new --yes");
        assert_fails(self.site.output("group describe s t g"), 1, "no group");

        self.site.run("consume s t --group held");
        self.site.run("group seek s t held --to 1 --yes");
        self.site.run("topic alter s t --retention 1s --yes");
        wait_until("the retained messages", LIMIT, || {
            self.site.holds_messages("s t")
        });
        self.run("release s t --group held --yes");
        assert_fails(self.site.output("group describe s t held"), 1, "no group");

        let member = Background::start(&mut self.site.command("consume s u --group g --follow"));
        let client = wait_until("the member", LIMIT, || {
            let list = self.site.run("evict");
            let first = list.split(' ').next().filter(|id| id.starts_with("0x"));
            first.map(str::to_owned).ok_or(list.clone())
        });
        self.run(&format!("evict {client}"));
        drop(member);

        self.run("topic delete s t --yes");
        // These users lose their rights with what they delete.
        for (user, scope, words) in [
            ("one", "s/u", "topic delete s u"),
            ("all", "s", "stream delete s"),
        ] {
            let create = format!("user create {user} --manage {scope} --with-token");
            let token = self.site.secret(&create);
            // The killed member may have joined again before it ended.
            self.run(&format!("{words} --yes --allow-members --token={token}"));
            self.site.run(&format!("user delete {user} --yes"));
        }
        assert_fails(self.site.output("stream delete s --yes"), 1, "no stream");
    }

    fn change_users(&mut self) {
        let first = self.run("user create app --monitor");
        assert!(self.site.accepts(0, "app", &first));
        let again = self.output("user create app --monitor", "");
        assert_fails(again, 1, "exists already");
        self.feed("user password app", &format!("{first}\nsecond\n"));
        let own = "user password app --username app --password second";
        self.feed(own, "second\nthird\n");
        let wrong = self.output("user password app", "wrong\nfourth\n");
        assert_fails(wrong, 1, "Invalid credentials");
        assert!(self.site.accepts(0, "app", "third"));
        self.feed("user password app --reset", "fifth\n");
        assert!(self.site.accepts(0, "app", "fifth"));

        let as_app = "--username app --password fifth";
        assert!(self.run("user grant app --admin").contains("manage_users"));
        let rights = self.run(&format!("user revoke app --admin {as_app}"));
        assert!(!rights.contains("manage_users"), "{rights}");
        self.run("user delete app --yes");
        assert_fails(self.site.output("user describe app"), 1, "no user");

        for own in [false, true] {
            let token = self.site.secret("user create leaked --admin --with-token");
            let caller = if own { &token } else { self.site.token() };
            let words = format!("user end-access leaked --yes --token={caller}");
            self.run(&words);
            assert!(!self.is_valid(&token));
            self.site.run("user delete leaked --yes");
        }

        let token = self.run("user create admin --admin --with-token");
        self.run(&format!("user delete admin --yes --token={token}"));
        assert_fails(self.site.output("user describe admin"), 1, "no user");
    }

    fn change_tokens(&mut self) {
        let before = self.site.json("token list");
        let token = self.run("token create one");
        assert_fails(self.output("token create one", ""), 1, "already");
        assert!(self.is_valid(&token));
        self.run("token delete one --yes");
        assert!(!self.is_valid(&token));
        for flags in ["", " --user iggy"] {
            let token = self.site.secret("token create own");
            self.run(&format!("token delete own --yes --token={token}{flags}"));
            assert!(!self.is_valid(&token));
        }
        self.run("login --username iggy --password iggy");
        self.run("logout");
        assert_eq!(self.site.json("token list"), before);
    }

    fn apply_files(&mut self) {
        for (partitions, retention, right) in [(2, "7d", "produce"), (5, "1d", "consume")] {
            let file = format!(
                "[streams.declared.topics.t]\npartitions = {partitions}\n\
                 retention = \"{retention}\"\ngroups = [\"{right}\"]\n\
                 [users.declared]\n{right} = [\"declared/t\"]\n"
            );
            self.feed("apply - --yes", &file);
            let mut dry_run = self.site.command("apply - --dry-run");
            printed(feed(&mut dry_run, file.as_bytes()));
        }
    }

    fn operate(&mut self) {
        let folder = self.site.cluster.folder().join("backup");
        self.run(&format!("backup {}", folder.display()));
        self.run("freeze");
        self.run("freeze --undo");
        self.run("drain");
        self.run("drain --undo");
        self.run("lead 0");
    }
}

/// The commands that `biplane WORDS --help` lists, or `words` if that has no subcommands.
fn commands_below(site: &Site, words: &str) -> BTreeSet<String> {
    let help = printed(
        site.bare(format!("{words} --help").trim())
            .output()
            .unwrap(),
    );
    let heading = if words.is_empty() {
        "\nUsage:"
    } else {
        "\nCommands:"
    };
    let Some((_, list)) = help.split_once(heading) else {
        return BTreeSet::from([words.to_owned()]);
    };
    let lines = list.split("\nOptions:").next().unwrap().lines();
    let names = lines.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    names
        .filter(|name| !["", "help"].contains(name))
        .map(|name| format!("{words} {name}").trim().to_owned())
        .filter(|command| WITHOUT_CHANGES.split(',').all(|it| it != command))
        .flat_map(|command| commands_below(site, &command))
        .collect()
}

fn every_change_survives(loss: Loss) {
    let site = Site::of(Deployment::new(Setup {
        // An election would lose further answers.
        timers: "heartbeat_timeout = \"60s\"",
        ..Setup::new(3)
    }));
    let mut scene = Scene {
        proxy: LossyProxy::start(site.cluster.ports(0).http.address, loss),
        site,
        tried: Vec::new(),
    };
    scene.change_topics();
    scene.change_users();
    scene.change_tokens();
    scene.apply_files();
    scene.operate();
    let commands = commands_below(&scene.site, "");
    assert!(commands.contains("user password"), "{commands:?}");
    for command in commands {
        let is_tried = scene
            .tried
            .iter()
            .any(|line| line.starts_with(&format!("{command} ")));
        assert!(
            is_tried,
            "try `{command}` here, or add it to WITHOUT_CHANGES"
        );
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn every_change_survives_a_lost_answer() {
    every_change_survives(Loss::Answer);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn every_change_survives_a_proxy_that_repeats_it() {
    every_change_survives(Loss::Repeat);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn every_change_survives_a_lost_request() {
    every_change_survives(Loss::Request);
}
