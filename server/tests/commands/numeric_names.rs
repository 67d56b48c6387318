//! Names that are numbers, and `shop/orders` as one word, in every command that takes them.

use std::net::TcpListener;
use std::process::Output;

use biplane_wire::request::StoreConsumerOffset;
use biplane_wire::{
    AckLevel, Codec as _, Consumer, ConsumerKind, Identifier, Operation, OptionalPartition,
};
use serde_json::{Value, json};

use super::site::{Site, assert_fails, feed, printed};
use crate::support::deployment::{Deployment, LIMIT, Setup};
use crate::support::dev_cluster::text;
use crate::support::relay::forward;
use crate::support::{server, wait_until};

/// The name of one object of each kind, and the id of another. A user's name needs three bytes.
const AMBIGUOUS: &str = "001";
/// The name of one object of each kind, and the id of none.
const ONLY_NAME: &str = "900";

/// Creates as an SDK does, since the commands refuse such names.
fn post(site: &Site, path: &str, body: &Value) {
    let bearer = site.trade(0, "/personal-access-tokens/login", site.token());
    let answer = site.call(0, &bearer, &format!("POST {path}"), body);
    assert!(answer.status < 300, "{path}: {}", answer.json());
}

fn create_topics(site: &Site, stream: &str, names: &[&str]) {
    for name in names {
        let topic = json!({ "name": name, "partitions_count": 1 });
        post(site, &format!("/streams/{stream}/topics"), &topic);
    }
}

fn create_groups(site: &Site, stream: &str, topic: &str, names: &[&str]) {
    let path = format!("/streams/{stream}/topics/{topic}/consumer-groups");
    for name in names {
        post(site, &path, &json!({ "name": name }));
    }
}

/// Both numbers name objects of each kind, and `s`, `t`, `g` and `ada` go with any of them.
fn crowded_site() -> Site {
    let mut site = Site::start(1);
    for (id, name) in ["s", "other", AMBIGUOUS, ONLY_NAME].iter().enumerate() {
        post(&site, "/streams", &json!({ "name": name }));
        create_topics(&site, &id.to_string(), &["t"]);
        create_groups(&site, &id.to_string(), "t", &["g"]);
    }
    create_topics(&site, "s", &["other", AMBIGUOUS, ONLY_NAME]);
    for topic in ["1", "2", "3"] {
        create_groups(&site, "s", topic, &["g"]);
    }
    create_groups(&site, "s", "t", &["other", AMBIGUOUS, ONLY_NAME]);
    for name in ["ada", AMBIGUOUS, ONLY_NAME] {
        let user = json!({ "username": name, "password": "secret", "status": "active" });
        post(&site, "/users", &user);
    }
    site.produce("s t", "first\n");
    let named = |name| Identifier::named(name).unwrap();
    let mut raw = site.cluster.raw(0);
    for id in [Identifier::Numeric(1), named(AMBIGUOUS), named(ONLY_NAME)] {
        let kind = ConsumerKind::Consumer;
        let store = StoreConsumerOffset {
            consumer: Consumer { kind, id },
            stream: named("s"),
            topic: named("t"),
            partition: OptionalPartition(Some(0)),
            offset: 0,
            ack: AckLevel::Quorum,
        };
        raw.write_next(Operation::StoreConsumerOffset, &store.encode())
            .unwrap();
    }
    site
}

/// A command without subcommands, as its help describes it.
struct Leaf {
    words: String,
    help: String,
}

fn leaves(words: &str) -> Vec<Leaf> {
    let mut command = server::program();
    let help = printed(
        command
            .args(words.split_whitespace())
            .arg("-h")
            .output()
            .unwrap(),
    );
    let listed = match words {
        "" => help.split_once("\nUsage:"),
        _ => help.split_once("\nCommands:"),
    };
    let Some((_, listed)) = listed else {
        let words = words.trim().to_owned();
        return vec![Leaf { words, help }];
    };
    let names = listed
        .lines()
        .filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    names
        .filter(|name| name.starts_with(char::is_alphabetic) && *name != "help")
        .flat_map(|name| leaves(&format!("{words} {name}")))
        .collect()
}

/// A command line with `#` in place of one object of this kind.
struct Case {
    kind: &'static str,
    line: String,
    deletes_or_grants: bool,
}

impl Leaf {
    /// The kind of object of each positional argument, if it has one, and a word for it.
    fn positionals(&self) -> Vec<(Option<&'static str>, &'static str)> {
        let listed = self.help.split_once("\nArguments:").map_or("", |it| it.1);
        let lines = listed.split("\n\n").next().unwrap().lines().map(str::trim);
        let argument = |line: &str| match line.split(' ').next()?.trim_matches(['<', '>', '[', ']'])
        {
            "STREAM" => Some((Some("stream"), "s")),
            "TOPIC" => Some((Some("topic"), "t")),
            "GROUP" if line.contains("consumer group") => Some((Some("group"), "g")),
            _ if line.contains("The user,") => Some((Some("user"), "ada")),
            _ => line.starts_with('<').then_some((None, "fresh")),
        };
        lines.filter_map(argument).collect()
    }

    /// What the command needs beside its positional arguments.
    fn required(&self) -> &'static str {
        match self.words.as_str() {
            "group seek" => " --to start",
            "topic alter" => " --retention forever",
            "release" => " --group g",
            _ => "",
        }
    }

    fn cases(&self) -> Vec<Case> {
        let positionals = self.positionals();
        let line = |marked: Option<usize>| {
            let word = |(at, (_, word)): (usize, &(_, &'static str))| match marked {
                Some(marked) if marked == at => "#",
                _ => *word,
            };
            let words = Vec::from_iter(positionals.iter().enumerate().map(word));
            format!("{} {}", self.words, words.join(" "))
                .trim()
                .to_owned()
        };
        let mut lines = Vec::new();
        for (at, (kind, _)) in positionals.iter().enumerate() {
            lines.extend(kind.map(|kind| (kind, line(Some(at)) + self.required())));
        }
        // The user of a benchmark is a login, which is always a name.
        let options = self
            .help
            .lines()
            .filter(|_| !self.words.starts_with("bench"));
        for option in options.map(str::trim).filter(|it| it.starts_with("--")) {
            let slots: &[_] = match option.split(' ').nth(1) {
                Some("<STREAM[/TOPIC]>") => &[("stream", "#"), ("topic", "s/#")],
                Some("<STREAM>") => &[("stream", "#")],
                Some("<TOPIC>") => &[("topic", "#")],
                Some("<GROUP>") => &[("group", "#")],
                Some("<CONSUMER>") => &[("consumer", "#")],
                Some("<USER>") => &[("user", "#")],
                _ => &[],
            };
            let flag = option.split(' ').next().unwrap();
            for (kind, value) in slots {
                lines.push((*kind, format!("{} {flag} {value}", line(None))));
            }
        }
        // A seek deletes nothing, and neither does this alteration.
        let is_harmless = ["group seek", "topic alter"].contains(&self.words.as_str());
        let deletes_or_grants =
            self.help.contains("--yes") && !is_harmless || self.words == "user create";
        let case = |(kind, line)| Case {
            kind,
            line,
            deletes_or_grants,
        };
        lines.into_iter().map(case).collect()
    }
}

fn cases() -> Vec<Case> {
    let cases = Vec::from_iter(leaves("").iter().flat_map(Leaf::cases));
    for kind in ["stream", "topic", "group", "consumer", "user"] {
        assert!(cases.iter().any(|case| case.kind == kind), "{kind}");
    }
    assert!(cases.len() > 60, "{}", cases.len());
    cases
}

/// The command may fail for another reason, such as a missing `--yes`.
#[track_caller]
fn assert_finds(site: &Site, line: &str) {
    let output = site.output(line);
    let told = text(&output);
    let signs = [
        "add --by-",
        "there is no",
        "no such",
        "has no group",
        "has no consumer",
        "as an id",
    ];
    assert!(
        !signs.iter().any(|sign| told.contains(sign)),
        "{line}: {told}"
    );
    assert_ne!(output.status.code(), Some(2), "{line}: {told}");
}

#[track_caller]
fn assert_refuses(site: &Site, line: &str, advice: &str) {
    let output = site.output(line);
    let told = text(&output);
    assert!(
        output.status.code() == Some(1) && told.contains(advice),
        "{line}: {told}"
    );
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn every_command_refuses_an_ambiguous_number_and_takes_a_flag_for_each_meaning() {
    let site = crowded_site();
    // A new group takes no number as its name.
    for case in cases().iter().filter(|it| it.line != "group create s t #") {
        let kind = case.kind;
        let line = case.line.replace('#', AMBIGUOUS);
        assert_refuses(&site, &line, &format!("--by-id={kind} or --by-name={kind}"));
        // A topic that is to be created has no id.
        if case.line != "topic create s #" {
            assert_finds(&site, &format!("{line} --by-id={kind}"));
        }
        assert_finds(&site, &format!("{line} --by-name"));
        let line = case.line.replace('#', ONLY_NAME);
        if case.deletes_or_grants {
            assert_refuses(&site, &line, &format!("add --by-name={kind}"));
        } else if case.line == "consume s t --group #" {
            assert_refuses(&site, &line, "--by-id=group or --by-name=group");
        } else {
            assert_finds(&site, &line);
        }
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn every_command_takes_a_topic_as_one_word() {
    let site = crowded_site();
    let lines = cases().into_iter().map(|case| case.line);
    let lines = Vec::from_iter(lines.filter(|line| line.contains(" s #")));
    assert!(lines.len() > 12, "{lines:?}");
    for line in lines {
        assert_finds(&site, &line.replace(" s #", " s/t"));
        assert_refuses(
            &site,
            &line.replace(" s #", &format!(" s/{AMBIGUOUS}")),
            "ambiguous",
        );
    }
}

#[test]
fn a_slash_in_a_valid_command_line_stays_part_of_a_name() {
    let site = Site::start(1);
    site.produce("--key s/t s/t --create", "split\n");
    site.produce("s/t u --create", "whole\n");
    assert_eq!(site.run("consume s t"), "split\n");
    assert_eq!(site.run("consume s/t u"), "whole\n");
    assert_eq!(site.json("topic list s/t")["topics"][0]["topic"], "u");
    for line in [
        "consume s",
        "consume s/t/u",
        "consume s/",
        "group describe s/t",
    ] {
        assert_fails(site.output(line), 2, "required arguments");
    }
}

/// The topics "1" and "2" of the stream `s` have the ids 0 and 1.
fn site_with_two_topics(cluster: Deployment) -> Site {
    let site = Site::of(cluster);
    post(&site, "/streams", &json!({ "name": "s" }));
    create_topics(&site, "s", &["1", "2"]);
    site
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn each_flag_reaches_its_own_topic() {
    let site = site_with_two_topics(Deployment::new(Setup::new(1)));
    let refusal = r#"the id of the topic "2", and the name of the topic with id 0"#;
    assert_fails(site.output("topic delete s 1 --yes"), 1, refusal);
    site.produce("s 1 --by-name", "for 1\n");
    site.produce("--by-id s 1", "for 2\n");
    assert_eq!(site.run("consume s 0"), "for 1\n");
    assert_eq!(site.run("consume s 2"), "for 2\n");
    assert_eq!(site.run("consume 0 1 --by-id --by-name=topic"), "for 1\n");
    assert_eq!(site.run("consume 0 1 --by-id=stream,topic"), "for 2\n");
    assert_fails(site.output("consume s 1 --by-id --by-name"), 1, "both");
    assert_fails(
        site.output("consume s 0 --by-name"),
        1,
        r#"no topic named "0""#,
    );
    assert_fails(
        site.output("topic alter s 2 --retention 1h -y"),
        1,
        "--by-name=topic",
    );

    create_groups(&site, "s", "0", &["audit", "billing"]);
    let refusal = site.output("consume s 0 --group 1");
    assert_fails(refusal, 1, "--by-id=group or --by-name=group");
    assert_eq!(site.json("group describe s 0 billing")["lag"], 1);
    assert_eq!(site.run("consume s 0 --group 1 --by-id"), "for 1\n");
    assert_eq!(site.json("group describe s 0 billing")["lag"], 0);

    site.run("topic delete s 1 --by-name --yes");
    assert_eq!(site.json("topic list")["topics"][0]["topic"], "2");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn http_deletes_by_an_ambiguous_number_only_with_created_at() {
    let site = crowded_site();
    let call = |line: &str| site.call(0, site.token(), line, &Value::Null);
    let offset = "consumer-offsets/#?partition_id=0&consumer_kind=consumer_group";
    for path in [
        "/users/#",
        "/streams/#",
        "/streams/#/purge",
        "/streams/#/topics/t",
        "/streams/s/topics/#",
        "/streams/s/topics/#/purge",
        "/streams/s/topics/#/partitions?partitions_count=1",
        "/streams/s/topics/#/partitions/0?segments_count=1",
        "/streams/s/topics/#/consumer-groups/g",
        "/streams/s/topics/#/consumer-offsets/7?partition_id=0",
        "/streams/s/topics/t/consumer-groups/#",
        &format!("/streams/s/topics/t/{offset}"),
    ] {
        let refusal = call(&format!("DELETE {}", path.replace('#', AMBIGUOUS)));
        assert_eq!(refusal.status, 409, "{path}: {}", refusal.text());
        assert_eq!(refusal.json()["field"], "created_at", "{path}");
    }
    // This number is no name, and that one is no id.
    assert_eq!(call("DELETE /streams/s/topics/1/purge").status, 204);
    let missing = call(&format!("DELETE /streams/s/topics/{ONLY_NAME}"));
    assert_eq!(missing.status, 404);

    for path in ["/streams/s/topics/", "/streams/", "/users/"] {
        let created_at = call(&format!("GET {path}1")).json()["created_at"].take();
        let answer = call(&format!("DELETE {path}{AMBIGUOUS}?created_at={created_at}"));
        assert_eq!(answer.status, 204, "{path}: {}", answer.text());
        assert_eq!(call(&format!("GET {path}1")).status, 404, "{path}");
        assert_eq!(call(&format!("GET {path}2")).status, 200, "{path}");
    }
}

#[test]
fn the_commands_delete_by_a_number_that_is_another_name_too() {
    let site = site_with_two_topics(Deployment::new(Setup::new(1)));
    create_groups(&site, "s", "1", &["1", "2"]);
    for words in [
        "group delete s 2 2",
        "topic alter s 2 --partitions 2",
        "topic alter s 2 --partitions 1",
        "topic purge s 2",
        "topic delete s 2",
    ] {
        site.run(&format!("{words} --by-name --yes"));
    }
    assert_eq!(site.json("topic list")["topics"][0]["topic"], "1");
}

fn send_as(site: &Site, token: &str, words: &str) -> Output {
    let mut command = site.command(&format!("produce {words}"));
    feed(
        command.env("BIPLANE_TOKEN", token),
        format!("{words}\n").as_bytes(),
    )
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_user_with_narrow_rights_is_refused_only_what_is_ambiguous() {
    let site = site_with_two_topics(Deployment::new(Setup::new(1)));
    let token = site.secret("user create sender --produce s/2 --by-name --with-token");
    printed(send_as(&site, &token, "0 1 --by-id=topic"));
    printed(send_as(&site, &token, "0 2"));
    let monitor = site.secret("user create monitor --monitor --with-token");
    let mut list = site.command("topic list 0 2");
    assert!(printed(list.env("BIPLANE_TOKEN", monitor).output().unwrap()).contains("\ns  "));
    assert!(!site.logs().contains("forbidden"), "{}", site.logs());
    // The user cannot see the topic "1", and may still have meant it.
    assert_fails(send_as(&site, &token, "s 1"), 1, "ambiguous");
    assert_eq!(site.run("consume s 2"), "0 1 --by-id=topic\n0 2\n");

    // This user may look up no stream, and the stream "1" has the id 1.
    post(&site, "/streams", &json!({ "name": "1" }));
    create_topics(&site, "1", &["t"]);
    let mut global = site.json("user describe sender")["permissions"]["global"].clone();
    global["manage_topics"] = true.into();
    let user = json!({
        "username": "manager", "password": "secret", "status": "active",
        "permissions": { "global": global },
    });
    post(&site, "/users", &user);
    let login = format!(
        "--address {} --username manager --password secret",
        site.address
    );
    printed(
        site.bare(&format!("topic describe 1 t {login}"))
            .output()
            .unwrap(),
    );
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_command_of_the_http_api_does_not_wait_for_a_silent_tcp_port() {
    let site = Site::start(1);
    site.run("topic create s t");
    let token = site.secret("user create reader --consume s/t --with-token");
    // The proxy drops the upgrade, and advertises a TCP port that never answers.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    silent.set_nonblocking(true).unwrap();
    let advertised = |port: u16| format!("\"tcp\":{port}");
    let swaps = vec![
        ("upgrade: iggy".to_owned(), "dropped: iggy".to_owned()),
        (
            advertised(site.cluster.address(0).port()),
            advertised(silent.local_addr().unwrap().port()),
        ),
    ];
    let node = site.cluster.ports(0).http.address;
    let proxy = forward(move || node, swaps);
    for words in ["topic list 0", "topic describe 0 0", "lag 0 0"] {
        let mut command = site.bare(&format!("{words} --address {proxy}"));
        printed(command.env("BIPLANE_TOKEN", &token).output().unwrap());
        assert!(silent.accept().is_err(), "{words} has dialed the TCP port");
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_node_warns_of_each_new_name_that_is_a_number() {
    let site = crowded_site();
    let bearer = site.trade(0, "/personal-access-tokens/login", site.token());
    for (path, body) in [
        ("/streams/1", json!({ "name": "71" })),
        ("/streams/s/topics/1", json!({ "name": "72" })),
        ("/users/1", json!({ "username": "073" })),
    ] {
        assert!(site.call(0, &bearer, &format!("PUT {path}"), &body).status < 300);
    }
    // An update that keeps the name is no news.
    site.run("topic alter s 72 --retention forever");
    site.run("topic create s last");
    site.audited("object=s/last");
    let logs = site.logs();
    let warnings = Vec::from_iter(logs.lines().filter(|line| line.contains("is a number")));
    assert_eq!(warnings.len(), 4 * 2 + 3, "{warnings:#?}");
    assert!(
        warnings
            .iter()
            .all(|it| it.contains("WARN") && it.contains("--by-name"))
    );
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_printed_release_command_works_and_says_what_it_deletes() {
    let mut cluster = Deployment::new(Setup::new(1));
    cluster.set_all("IGGY_DATA_MAINTENANCE_MESSAGES_INTERVAL", "200ms");
    let site = site_with_two_topics(cluster);
    site.produce("s 2", "read\nunread\n");
    site.run("consume s 2 --group g --count 1");
    let altered = site.output("topic alter s 2 --by-name --retention 1s --yes");
    assert_fails(
        altered,
        0,
        r#"retention waits for group "g", which has 1 message"#,
    );
    let advice = wait_until("the advice", LIMIT, || {
        let status = text(&site.output("status"));
        let command = status
            .split('`')
            .find_map(|it| it.strip_prefix("biplane release"));
        command
            .map(|it| format!("release{it}"))
            .ok_or(status.clone())
    });
    let question = r#"Really delete group "g" with all its offsets"#;
    assert!(!site.on_terminal(&site.command(&advice), question, "n\n").0);
    assert_fails(site.output(&advice), 1, "pass --yes");
    assert!(
        site.run(&format!("{advice} --yes"))
            .starts_with(r#"Deleted group "g" with all its offsets."#)
    );
    assert_eq!(site.json("group list")["groups"], json!([]));
}
