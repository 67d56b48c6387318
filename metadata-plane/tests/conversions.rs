//! What an update of a topic's durability stores, and how a conversion begins and ends.

use biplane_metadata_plane::io::{Outcome, Output};
use biplane_metadata_plane::options::{ACCEPT_LOSS_ON_CRASH, CONVERSION, Durability};
use biplane_metadata_plane::preflight::{self, Caller, Refusal, Supplied};
use biplane_metadata_plane::{BootOptions, Limits, MetadataPlane};
use biplane_wire::{ErrorCode, Operation, Options};

use crate::support::bodies::{cat, create_topic, id, name, text_option};
use crate::support::cluster::{Answer, Client, Cluster};

const REFUSED: u32 = ErrorCode::InvalidOptionValue.as_u32();

#[derive(Debug, Clone, Copy, PartialEq)]
enum State {
    ByDefault,
    OptedOut,
    Converting,
    Converted,
    Persisted,
}

/// One node with one topic.
struct Scene {
    cluster: Cluster,
    client: Client,
}

fn update_body(durability: &str) -> Vec<u8> {
    cat(&[
        &id(0),
        &id(0),
        &name("t"),
        &text_option("durability", durability),
    ])
}

impl Scene {
    fn new(state: State) -> Self {
        let mut options = BootOptions::default();
        options.replicated_by_default = state != State::Persisted;
        let mut cluster = Cluster::down(1, Limits::default(), options);
        cluster.start(0);
        cluster.await_primary();
        let mut client = Client::login(&mut cluster, 0, 7);
        cluster.commit(0, &client.request(Operation::CreateStream, name("s")));
        cluster.commit(
            0,
            &client.request(Operation::CreateTopic, create_topic(0, 1, "t", &[])),
        );
        let mut scene = Self { cluster, client };
        match state {
            State::OptedOut => assert_eq!(scene.update("replicated"), 0),
            State::Converting | State::Converted => assert_eq!(scene.update("persisted"), 0),
            State::ByDefault | State::Persisted => {}
        }
        if state == State::Converted {
            assert!(scene.propose(MetadataPlane::finish_conversion));
        }
        assert_eq!(scene.state(), state);
        scene
    }

    fn update(&mut self, durability: &str) -> u32 {
        let request = self
            .client
            .request(Operation::UpdateTopic, update_body(durability));
        match self.cluster.call(0, &request) {
            Answer::Reply(_, Outcome::Committed { code, .. }) => code,
            Answer::Reply(_, Outcome::Refused(code)) => code.as_u32(),
            other => panic!("{other:?}"),
        }
    }

    fn propose(
        &mut self,
        step: fn(&mut MetadataPlane, u32, u32, &mut Vec<Output>) -> bool,
    ) -> bool {
        let mut out = Vec::new();
        let is_proposed = step(
            self.cluster.nodes[0].plane.as_mut().unwrap(),
            0,
            0,
            &mut out,
        );
        self.cluster.take(0, out);
        self.cluster.run(5);
        is_proposed
    }

    /// Also checks that clients see the option `conversion` only while it runs, and as derived.
    fn state(&self) -> State {
        let topic = self
            .cluster
            .plane(0)
            .state()
            .streams()
            .topic_by_id(0, 0)
            .unwrap();
        let options = &topic.options;
        let is_shown = |explicit| {
            let block = options.block(explicit);
            Options::parse(&block).unwrap().get(CONVERSION).is_some()
        };
        assert_eq!(
            (is_shown(true), is_shown(false)),
            (false, options.is_converting())
        );
        let opt_out = options.entries().get(ACCEPT_LOSS_ON_CRASH);
        let has_opted_out = opt_out.is_some_and(|it| it.value == [1]);
        match (
            topic.settings().durability,
            options.has_conversion(),
            has_opted_out,
        ) {
            (Durability::Replicated, false, false) => State::ByDefault,
            (Durability::Replicated, false, true) => State::OptedOut,
            (Durability::Replicated, true, false) if options.is_converting() => State::Converting,
            (Durability::Persisted, true, false) if !options.is_converting() => State::Converted,
            (Durability::Persisted, false, false) => State::Persisted,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn an_update_never_stores_a_durability() {
    use State::*;
    for (before, wanted, code, after) in [
        (ByDefault, "persisted", 0, Converting),
        (ByDefault, "Persisted", 0, Converting),
        (ByDefault, "replicated", 0, OptedOut),
        (OptedOut, "persisted", 0, Converting),
        (OptedOut, "replicated", 0, OptedOut),
        (Converting, "persisted", 0, Converting),
        (Converting, "replicated", REFUSED, Converting),
        (Converted, "persisted", 0, Converted),
        (Converted, "replicated", REFUSED, Converted),
        (Persisted, "persisted", 0, Persisted),
        (Persisted, "replicated", REFUSED, Persisted),
    ] {
        let mut scene = Scene::new(before);
        let plane = scene.cluster.plane(0);
        let begins = plane.begins_conversion(Operation::UpdateTopic, &update_body(wanted));
        assert_eq!(begins, before != Converting && after == Converting);
        assert_eq!(
            (scene.update(wanted), scene.state()),
            (code, after),
            "{before:?} {wanted}"
        );
        scene.cluster.restart(0);
        scene.cluster.await_primary();
        assert_eq!(scene.state(), after);
    }
}

#[test]
fn the_host_begins_only_for_a_topic_without_a_choice_and_finishes_only_a_conversion() {
    use State::*;
    for before in [ByDefault, OptedOut, Converting, Converted, Persisted] {
        let mut scene = Scene::new(before);
        assert_eq!(
            scene.propose(MetadataPlane::begin_conversion),
            before == ByDefault
        );
        assert_eq!(
            scene.state(),
            if before == ByDefault {
                Converting
            } else {
                before
            }
        );
        let mut scene = Scene::new(before);
        assert_eq!(
            scene.propose(MetadataPlane::finish_conversion),
            before == Converting
        );
        assert_eq!(
            scene.state(),
            if before == Converting {
                Converted
            } else {
                before
            }
        );
    }
}

#[test]
fn a_client_cannot_set_the_options_that_record_a_conversion() {
    let scene = Scene::new(State::Converting);
    let caller = Caller {
        user_id: Some(0),
        client: scene.client.id,
        tokens_max: 1,
    };
    for (key, value, code) in [
        (CONVERSION, "finished", ErrorCode::UnsupportedOptionKey),
        (
            ACCEPT_LOSS_ON_CRASH,
            "true",
            ErrorCode::UnsupportedOptionKey,
        ),
        ("durability", "always", ErrorCode::InvalidOptionValue),
    ] {
        let body = cat(&[&id(0), &id(0), &name("t"), &text_option(key, value)]);
        let (state, operation) = (scene.cluster.plane(0).state(), Operation::UpdateTopic);
        let checked = preflight::rewrite(state, &caller, operation, &body, Supplied::Nothing);
        assert_eq!(checked, Err(Refusal::Status(code)), "{key}");
    }
}
