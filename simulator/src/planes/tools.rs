//! What a node is asked over HTTP: the queries of a backup, evictions, credentials and health.

use std::collections::BTreeMap;

use biplane_server_core::{
    Account, Core, Credential, Evictee, Export, Exported, Identified, Input,
};
use biplane_wire::{ClientId, ErrorCode, GroupId};

use super::{PlanesNode, ROOT};
use crate::machine::PASSWORD;

/// One request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Tool {
    Survey,
    Read { group: GroupId, from: u64 },
    Evict(ClientId),
    Identify { has_password: bool },
    CheckHealth,
}

/// Stored batches that a node has handed to a backup.
pub(crate) struct Backup {
    pub(crate) group: GroupId,
    pub(crate) incarnation: u64,
    pub(crate) purges: u64,
    pub(crate) batches: Vec<u8>,
}

impl PlanesNode {
    /// What `biplane status` gets of the core, as JSON.
    pub(crate) fn status(&self) -> Option<String> {
        self.core.status_json()
    }
}

#[derive(Default)]
pub(super) struct Tools {
    /// For the next tick.
    pub(super) asked: Vec<Tool>,
    last_number: u64,
    reads: BTreeMap<u64, Backup>,
    wrong_passwords: Vec<u64>,
    /// Those that the world has not judged yet.
    pub(super) backups: Vec<Backup>,
}

impl Tools {
    pub(super) fn inputs(&mut self, core: &Core) -> Vec<Input> {
        let asked = std::mem::take(&mut self.asked).into_iter();
        asked.filter_map(|tool| self.input(tool, core)).collect()
    }

    fn input(&mut self, tool: Tool, core: &Core) -> Option<Input> {
        self.last_number += 1;
        let (number, metadata) = (self.last_number, core.metadata());
        Some(match tool {
            Tool::Survey => Input::Export(number, Box::new(Export::survey(metadata))),
            Tool::Read { group, from } => {
                let view = core.partition_plane(group)?.replica(group)?.view();
                let (_, partition) = metadata.state().streams().partition(group)?;
                let backup = Backup {
                    group,
                    incarnation: partition.created_revision,
                    purges: partition.purge_generation,
                    batches: Vec::new(),
                };
                self.reads.insert(number, backup);
                Input::Export(number, Box::new(Export::read(metadata, group, view, from)?))
            }
            Tool::Evict(client) => Input::Evict(number, Account::ROOT, Evictee::Client(client)),
            Tool::Identify { has_password } => {
                self.wrong_passwords
                    .extend((!has_password).then_some(number));
                let credential = Credential::Password {
                    username: ROOT.to_owned(),
                    password: if has_password { PASSWORD } else { "wrong" }.to_owned(),
                };
                match number % 2 {
                    0 => Input::Identify(number, credential),
                    _ => Input::Recognize(number, credential),
                }
            }
            Tool::CheckHealth => Input::CheckHealth,
        })
    }

    pub(super) fn on_exported(&mut self, number: u64, exported: &Exported) {
        if let Some((backup, batches)) = self.reads.remove(&number).zip(exported.batches()) {
            self.backups.push(Backup { batches, ..backup });
        }
    }

    pub(super) fn on_identified(&self, number: u64, owner: Result<Identified, ErrorCode>) {
        if let Ok(owner) = owner {
            assert!(
                !self.wrong_passwords.contains(&number),
                "a wrong password passes"
            );
            assert_eq!(owner.account.id, Account::ROOT.id);
        }
    }
}
