//! Starts a cluster on damaged folders, and judges what it serves, logs and keeps.

use biplane_simulator::Verdict;
use biplane_simulator::disk::CrashMode;
use biplane_simulator::play::Entries;
use biplane_wire::Operation;

use super::client::Client;
use super::contents::{Contents, payload};
use super::harm::{Case, Harm};
use super::log::Log;
use super::scene::{Ending, Scene, WRITTEN};

/// Milliseconds in which every repair and election of the tiny timers ends.
const READY_TIMEOUT: u64 = 12_000;

#[derive(PartialEq, Eq)]
enum Recovery {
    Done,
    /// No copy of the metadata is left, and a node says so.
    NeedsBackup,
}

struct Trial<'a> {
    scene: &'a Scene,
    case: &'a Case,
    folders: &'a [Entries],
    client: Client,
    log: Log,
    /// The reasons of the nodes that have refused to start.
    refusals: Vec<String>,
}

/// What is wrong with a start on `folders`. Without `may_lose`, peers have a copy of everything.
pub(super) fn judge(
    scene: &Scene,
    case: &Case,
    folders: &[Entries],
    may_lose: bool,
    prints_log: bool,
) -> Vec<String> {
    let (log, _guard) = Log::capture();
    let play = scene.play.with_folders(folders);
    let mut trial = Trial {
        scene,
        case,
        folders,
        client: Client::new(play, folders.len() as u8, 100_000),
        log,
        refusals: Vec::new(),
    };
    let mut problems = Vec::from_iter(trial.run(may_lose).err());
    if let Some(panic) = trial.client.play.take_failure() {
        problems = vec![format!("{panic:?}")];
    }
    if prints_log {
        let state = (!problems.is_empty()).then(|| trial.client.play.describe());
        println!("== {case}\n{}{:?}", trial.log.text(), trial.refusals);
        println!("{}", state.unwrap_or_default());
    }
    problems
}

/// The peer that the first refusal of `recover force-lead` in `log` names.
fn named_peer(log: &str) -> Option<u8> {
    let refusal = log.lines().find(|it| it.contains("force-lead refused"))?;
    refusal.split_once("peer=")?.1.get(..1)?.parse().ok()
}

impl Trial<'_> {
    fn run(&mut self, may_lose: bool) -> Result<(), String> {
        (0..self.client.nodes).try_for_each(|node| self.start(node))?;
        if !self.refusals.is_empty() {
            return self.judge_refusals(may_lose);
        }
        let (is_ready, served) = self.settle_and_read()?;
        let missing = served
            .iter()
            .find_map(|it| self.scene.expected.missing_in(it));
        if self.case.harm == Harm::Nothing || !may_lose {
            missing.map_or(Ok(()), |missing| Err(format!("after a start {missing}")))?;
            if !is_ready {
                return Err(format!("the nodes stay unready: {}", self.unready()));
            }
            self.judge_control()?;
        } else if !is_ready {
            if !self.is_named(&self.log.text()) {
                let unready = self.unready();
                return Err(format!("no log line names the file; unready: {unready}"));
            }
            self.judge_kept(&served)?;
            if self.recover()? == Recovery::NeedsBackup {
                return Ok(());
            }
        } else if let Some(missing) = missing {
            if self.client.play.counted("losses reported") == 0 {
                return Err(format!("no loss is counted, but {missing}"));
            }
            if !self.is_named(&self.log.text()) {
                return Err(format!("no log line names the file, but {missing}"));
            }
            self.judge_kept(&served)?;
        }
        self.judge_next_purge()
    }

    fn start(&mut self, node: u8) -> Result<(), String> {
        self.client.play.start(node);
        match self.client.play.take_failure() {
            Some(Verdict::Panic(text)) if text.contains("refuses to start") => {
                self.refusals.push(text);
            }
            Some(panic) => return Err(format!("{panic:?}")),
            None => {}
        }
        Ok(())
    }

    /// Whether all nodes become ready, and what each serves then.
    fn settle_and_read(&mut self) -> Result<(bool, Vec<Contents>), String> {
        let nodes = 0..self.client.nodes;
        let mut is_ready = self.client.settle(READY_TIMEOUT);
        let mut served = Vec::from_iter(nodes.clone().map(|node| self.client.read(node)));
        // Only a poll finds the damage in a sealed segment.
        let expected = &self.scene.expected;
        if is_ready && served.iter().any(|it| expected.missing_in(it).is_some()) {
            self.client.play.run(1_000);
            is_ready = self.client.settle(READY_TIMEOUT);
            served = nodes.clone().map(|node| self.client.read(node)).collect();
        }
        is_ready &= nodes.clone().all(|node| self.client.play.is_running(node));
        match served.iter().find_map(|it| expected.surplus_in(it)) {
            Some(surplus) => Err(format!("after a start {surplus}")),
            None => Ok((is_ready, served)),
        }
    }

    fn is_named(&self, text: &str) -> bool {
        self.case
            .is_named_in(text, &self.scene.folders, self.folders)
    }

    fn unready(&self) -> String {
        let nodes = 0..self.client.nodes;
        let reasons = nodes.map(|node| self.client.play.machine(node).map(|it| it.unready()));
        format!("{:?}", Vec::from_iter(reasons))
    }

    /// A node may refuse its folder only if no peer has a good copy, and must name the file.
    fn judge_refusals(&self, may_lose: bool) -> Result<(), String> {
        let is_wrong = |text: &&String| !may_lose || !self.is_named(text);
        self.refusals
            .iter()
            .find(is_wrong)
            .cloned()
            .map_or(Ok(()), Err)
    }

    /// Without damage, no node may report any.
    fn judge_control(&self) -> Result<(), String> {
        let log = self.log.text();
        let is_alarm = |line: &&str| {
            line.contains("damaged") || self.scene.ending == Ending::Stop && line.contains("lost")
        };
        match log.lines().find(is_alarm) {
            Some(line) if self.case.harm == Harm::Nothing => Err(format!("a false alarm: {line}")),
            _ => Ok(()),
        }
    }

    /// A message that survived the damage in some file must be served, or still be in a file.
    fn judge_kept(&mut self, served: &[Contents]) -> Result<(), String> {
        // A start removes most files only after its first sync round.
        self.client.play.run(6_000);
        let nodes = 0..self.client.nodes;
        let after = Vec::from_iter(nodes.map(|node| self.client.play.folder(node)));
        let has = |folders: &[Entries], id: u128| {
            let payload = payload(id);
            // The redo files also have the dead bytes of writes that were put in place long ago.
            let entries = folders.iter().flatten();
            let entries = entries.filter(|(path, _)| !path.starts_with("commits/redo"));
            // So has the tail log, of messages that have reached the segment that is damaged now.
            let is_in_segment = self.case.path.ends_with(".log");
            let entries = entries.filter(|(path, _)| !(is_in_segment && path.ends_with(".tail")));
            let mut files = entries.filter_map(|(_, bytes)| bytes.as_ref());
            files.any(|bytes| bytes.windows(payload.len()).any(|it| it == payload))
        };
        for message @ &(topic, offset, id) in &self.scene.expected.synced.messages {
            let is_served = served.iter().any(|it| it.messages.contains(message));
            if !is_served && has(self.folders, id) && !has(&after, id) {
                return Err(format!(
                    "the start deletes offset {offset} of topic {topic}"
                ));
            }
        }
        Ok(())
    }

    /// The commands of the manual must end the state of a cluster that stays unready.
    fn recover(&mut self) -> Result<Recovery, String> {
        let before = self.unready();
        // A node that refuses the order names a peer, and the operator repeats the order there.
        let mut node = 0;
        for _ in 0..=self.client.nodes {
            let logged = self.log.text().len();
            self.client.play.crash(node, CrashMode::KeepAll);
            self.client.play.order_force_lead(node);
            self.client.play.order_accept_damage(node);
            self.start(node)?;
            if self.refusals.is_empty() && self.settle_and_read()?.0 {
                return Ok(Recovery::Done);
            }
            let log = &self.log.text()[logged..];
            match named_peer(log) {
                Some(peer) => node = peer,
                None if log.contains("restore a backup") => return Ok(Recovery::NeedsBackup),
                None => break,
            }
        }
        let (after, refusals) = (self.unready(), &self.refusals);
        Err(format!(
            "`recover` turns {before} into {after} {refusals:?}"
        ))
    }

    /// The damage must not make a later purge or send go wrong.
    fn judge_next_purge(&mut self) -> Result<(), String> {
        let topics = self.client.read(0).topics;
        let mut sent = Vec::new();
        for topic in WRITTEN.into_iter().filter(|it| topics.contains_key(it)) {
            // A view change can leave a send's outcome unknown. Another purge then removes it.
            let mut message = None;
            for _ in 0..2 {
                if message.is_none() {
                    let purged = self.client.change_topic(Operation::PurgeTopic, topic);
                    purged.ok_or(format!("a later purge of topic {topic} fails"))?;
                    message = self.client.send(topic);
                }
            }
            sent.push(message.ok_or(format!("a later send to topic {topic} fails"))?);
        }
        for node in 0..self.client.nodes {
            // A backup node carries the purge out later, and one simulated sync can take seconds.
            let has_purged = (0..READY_TIMEOUT / 100).any(|_| {
                self.client.play.run(100);
                // A send that is repeated at a new primary, under a new login, is stored twice.
                let served = self.client.read(node).messages;
                let was_sent = |id: u128| sent.iter().any(|it| it.2 == id);
                sent.iter().all(|it| served.contains(it)) && served.iter().all(|it| was_sent(it.2))
            });
            if !has_purged {
                return Err(format!(
                    "after later purges, node {node} serves other messages"
                ));
            }
        }
        Ok(())
    }
}
