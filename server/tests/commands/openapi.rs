//! Holds every operation of the OpenAPI file against a node: its parameters, statuses and answers.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::ingest::gzip;
use super::site::Site;
use crate::support::web::{self, WebRequest};

const FILE: &str = include_str!("../../../docs/reference/openapi.json");

fn assert_fits(value: &Value, schema: &Value) {
    match schema["type"].as_str() {
        Some("object") => {
            let members = value.as_object().expect("an object");
            for name in schema["required"].as_array().into_iter().flatten() {
                assert!(
                    members.contains_key(name.as_str().unwrap()),
                    "{name}: {value}"
                );
            }
            if let Some(known) = schema["properties"].as_object() {
                for (name, member) in members {
                    assert_fits(member, known.get(name).expect(name));
                }
            }
        }
        Some("array") => {
            for element in value.as_array().expect("an array") {
                assert_fits(element, &schema["items"]);
            }
        }
        Some("integer") => assert!(value.is_u64(), "{value}"),
        Some("string") => assert!(value.is_string(), "{value}"),
        other => assert_eq!(other, None),
    }
}

/// The values that a parameter's schema allows or forbids, each with whether it is allowed.
fn samples(schema: &Value) -> Vec<(String, bool)> {
    let listed = ["enum", "examples"].map(|key| schema[key].as_array());
    let listed = listed.into_iter().flatten().flatten();
    let mut samples = Vec::from_iter(listed.map(|it| (it.as_str().unwrap().to_owned(), true)));
    for (key, step) in [("minimum", -1), ("maximum", 1)] {
        if let Some(bound) = schema[key].as_i64() {
            samples.extend([
                (bound.to_string(), true),
                ((bound + step).to_string(), false),
            ]);
        }
    }
    let excluded = schema["exclusiveMinimum"].as_i64();
    samples.extend(excluded.map(|bound| (bound.to_string(), false)));
    samples
}

struct Operation<'a> {
    site: &'a Site,
    method: String,
    path: &'a str,
    description: &'a Value,
    statuses: BTreeSet<String>,
}

/// How a request differs from a valid one.
#[derive(Default)]
struct Change<'a> {
    query: &'a str,
    token: Option<&'a str>,
    topic: Option<&'a str>,
    receipt: Option<&'a str>,
    headers: &'a str,
    body: Option<&'a [u8]>,
}

impl<'a> Operation<'a> {
    fn parameters(&self, place: &'static str) -> impl Iterator<Item = &'a Value> + use<'a> {
        let all = self.description["parameters"].as_array().unwrap();
        all.iter().filter(move |it| it["in"] == place)
    }

    fn takes_receipt(&self) -> bool {
        self.parameters("query").any(|it| it["name"] == "receipt")
    }

    /// Makes a request for a new group, so that it finds messages, and returns the status.
    fn ask(&mut self, change: Change<'_>) -> u16 {
        let root = self.site.token();
        let groups = "/streams/s/topics/t/consumer-groups";
        let call = |line: &str, body| self.site.call(0, root, line, &body);
        call(&format!("DELETE {groups}/g"), Value::Null);
        call(&format!("POST {groups}"), json!({ "name": "g" }));
        let mut query = vec![change.query.to_owned()];
        if !self.path.ends_with("/fetch") {
            let batch = call(&format!("POST {groups}/g/fetch"), Value::Null).json();
            let receipt = change.receipt.or(batch["receipt"].as_str());
            let receipt = receipt.filter(|_| self.takes_receipt());
            query.extend(receipt.map(|it| format!("receipt={it}")));
        }
        let names = [
            ("{stream}", "s"),
            ("{topic}", change.topic.unwrap_or("t")),
            ("{group}", "g"),
        ];
        let fill = |path: String, (old, new)| path.replace(old, new);
        let path = names.into_iter().fold(self.path.to_owned(), fill);
        let has_body = self.description["requestBody"].is_object();
        let request = WebRequest {
            method: &self.method,
            target: &format!("{path}?{}", query.join("&")),
            bearer: Some(change.token.unwrap_or(root)),
            body: has_body.then_some(change.body.unwrap_or(b"[1]")),
            more: change.headers,
            ..WebRequest::default()
        };
        let answer = web::send(self.site.cluster.ports(0).http.address, &request).unwrap();
        let status = answer.status.to_string();
        let response = &self.description["responses"][&status];
        assert!(response.is_object(), "{path}: {status} {}", answer.text());
        if let schema @ Value::Object(_) = &response["content"]["application/json"]["schema"] {
            assert_fits(&answer.json(), schema);
        }
        self.statuses.insert(status);
        answer.status
    }

    fn try_parameters(&mut self) {
        let mut queries = BTreeMap::from([(String::new(), true), ("other=1".to_owned(), false)]);
        for parameter in self
            .parameters("query")
            .filter(|it| it["name"] != "receipt")
        {
            let (name, samples) = (
                parameter["name"].as_str().unwrap(),
                samples(&parameter["schema"]),
            );
            assert!(!samples.is_empty(), "{name} has no values to try");
            queries.extend(
                samples
                    .into_iter()
                    .map(|(it, is)| (format!("{name}={it}"), is)),
            );
        }
        for (query, is_allowed) in queries {
            let status = self.ask(Change {
                query: &query,
                ..Change::default()
            });
            let expected = if is_allowed { 200..300 } else { 400..401 };
            assert!(
                expected.contains(&status),
                "{}?{query}: {status}",
                self.path
            );
        }
    }

    fn try_mistakes(&mut self, stranger: &str) {
        let valid = Change::default;
        let bomb = gzip(&[1; 1 << 16]).repeat(257);
        let mut mistakes = vec![
            (
                Change {
                    token: Some("wrong"),
                    ..valid()
                },
                401,
            ),
            (
                Change {
                    token: Some(stranger),
                    ..valid()
                },
                403,
            ),
            (
                Change {
                    topic: Some("absent"),
                    ..valid()
                },
                404,
            ),
        ];
        if self.takes_receipt() {
            mistakes.push((
                Change {
                    receipt: Some("0-1"),
                    ..valid()
                },
                409,
            ));
        }
        if self.description["requestBody"].is_object() {
            let (headers, body) = ("content-encoding: gzip\r\n", Some(&bomb[..]));
            mistakes.push((
                Change {
                    headers,
                    body,
                    ..valid()
                },
                413,
            ));
            mistakes.push((
                Change {
                    headers: "content-encoding: br\r\n",
                    ..valid()
                },
                415,
            ));
        }
        for (mistake, status) in mistakes {
            assert_eq!(self.ask(mistake), status, "{}", self.path);
        }
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn every_operation_has_the_parameters_and_statuses_that_the_file_gives() {
    let site = Site::start(1);
    site.run("topic create s t");
    site.produce("s t --key ann -H a=b", b"one\n\xff\n");
    let stranger = site.secret("user create stranger --with-token");
    let file: Value = serde_json::from_str(FILE).unwrap();
    let mut operations = Vec::new();
    for (path, methods) in file["paths"].as_object().unwrap() {
        operations.extend(
            methods
                .as_object()
                .unwrap()
                .iter()
                .map(|(method, description)| Operation {
                    site: &site,
                    method: method.to_uppercase(),
                    path,
                    description,
                    statuses: BTreeSet::new(),
                }),
        );
    }
    for operation in &mut operations {
        operation.try_parameters();
        operation.try_mistakes(&stranger);
    }
    // A frozen cluster refuses applications for a while.
    site.run("freeze");
    for operation in &mut operations {
        assert_eq!(operation.ask(Change::default()), 503, "{}", operation.path);
        let described = operation.description["responses"].as_object().unwrap();
        assert!(
            operation.statuses.iter().eq(described.keys()),
            "{}",
            operation.path
        );
    }
}
