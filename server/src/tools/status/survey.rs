//! Asks the nodes of a cluster over HTTP, all at once, and logs in where that is needed.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use serde_json::Value;

use super::{ClusterStatus, NodeStatus, StatusError};
use crate::driver::http::{Handed, Handover, Peers};
use crate::driver::net::hosts::Host;
use crate::driver::net::tls::TlsError;
use crate::driver::os::runtime;
use crate::tools::cli::StatusArgs;
use crate::tools::credentials::Credential;

/// How long a node may take to answer. A frozen process accepts connections and says nothing.
const ANSWER_LIMIT: Duration = Duration::from_secs(5);
/// The same for a login, which waits for a password hash.
const LOGIN_LIMIT: Duration = Duration::from_secs(25);
/// A survey that took longer is repeated before it may say that all is well.
const FRESH_FOR: Duration = Duration::from_secs(1);

/// A client of all nodes of one cluster.
pub(crate) struct Survey {
    /// The node that names the others.
    seed: SocketAddr,
    peers: Peers,
    credential: Credential,
    /// From logins, by node. Nodes without a common key refuse each other's tokens.
    tokens: Mutex<HashMap<SocketAddr, String>>,
}

impl Survey {
    pub(crate) fn new(args: &StatusArgs) -> Result<Self, StatusError> {
        let peers = Peers::believing(args.cert_file.as_deref())?;
        let credential = Credential::of(args.token.as_deref(), &args.username, &args.password);
        let credential = credential.ok_or(StatusError::NoCredential)?;
        Ok(Self {
            seed: args.address,
            peers,
            credential,
            tokens: Mutex::default(),
        })
    }

    /// What every node says now.
    pub(super) async fn cluster(&self) -> Result<ClusterStatus, StatusError> {
        let (name, roster) = match self.roster().await {
            Ok(found) => found,
            Err(StatusError::Refused { status: 503, .. }) => return self.seed_alone().await,
            Err(error) => return Err(error),
        };
        let ask_all = || {
            join_all(
                roster
                    .iter()
                    .map(|(name, address)| self.node(name, *address)),
            )
        };
        let began = std::time::Instant::now();
        let mut status = ClusterStatus::new(name.clone(), ask_all().await);
        if status.is_healthy() && began.elapsed() > FRESH_FOR {
            status = ClusterStatus::new(name, ask_all().await);
        }
        Ok(status)
    }

    /// Address and report of each node that gives one.
    pub(crate) async fn reports(&self) -> Result<Vec<(SocketAddr, Value)>, StatusError> {
        let nodes = self.cluster().await?.nodes.into_iter();
        Ok(nodes
            .filter_map(|it| Some((it.address.parse().ok()?, it.report?)))
            .collect())
    }

    /// The cluster's name, and name and HTTP address of each node.
    async fn roster(&self) -> Result<(String, Vec<(String, Option<SocketAddr>)>), StatusError> {
        let own = self.get(self.seed, "/status").await?;
        let metadata = self.get(self.seed, "/cluster/metadata").await?;
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let entries = metadata["nodes"].as_array().into_iter().flatten();
        let own = &own["name"];
        let roster = entries.map(|entry| async move {
            let address = match entry["name"] == *own {
                true => Some(self.seed),
                false => self.http_address(entry).await,
            };
            (text(&entry["name"]), address)
        });
        Ok((text(&metadata["name"]), join_all(roster).await))
    }

    /// The advertised address of a roster entry may be a host name. Of its addresses, one of the
    /// seed's family is taken: nodes of a cluster listen alike.
    async fn http_address(&self, entry: &Value) -> Option<SocketAddr> {
        let port = u16::try_from(entry["endpoints"]["http"].as_u64()?).ok();
        let port = port.filter(|port| *port != 0)?;
        let addresses = Host::new(entry["ip"].as_str()?).resolve().await.ok()?;
        let ip = (addresses.into_iter()).min_by_key(|ip| ip.is_ipv6() != self.seed.is_ipv6())?;
        Some(SocketAddr::new(ip, port))
    }

    /// The seed cannot check credentials yet and so names no other node; it still says why.
    async fn seed_alone(&self) -> Result<ClusterStatus, StatusError> {
        let reasons = self.reasons(self.seed).await?;
        let node = NodeStatus {
            address: self.seed.to_string(),
            reasons,
            problem: Some("accepts no login yet, so the other nodes are unknown".to_owned()),
            ..NodeStatus::default()
        };
        let mut status = ClusterStatus::new(String::new(), vec![node]);
        status.complete = false;
        Ok(status)
    }

    async fn node(&self, name: &str, address: Option<SocketAddr>) -> NodeStatus {
        let mut node = NodeStatus {
            name: name.to_owned(),
            ..NodeStatus::default()
        };
        let Some(address) = address else {
            node.problem = Some("has no HTTP address that can be reached".to_owned());
            return node;
        };
        node.address = address.to_string();
        // The report comes last, so that it is the freshest answer.
        match self.get(address, "/stats").await {
            Ok(stats) => {
                let text = |key: &str| stats[key].as_str().unwrap_or("?").to_owned();
                node.disk = Some((text("free_disk_space"), text("total_disk_space")));
            }
            Err(StatusError::Refused { .. }) => {}
            Err(StatusError::Tls(error)) => {
                node.problem = Some(error.to_string());
                return node;
            }
            Err(_) => return node,
        }
        match self.get(address, "/status").await {
            Ok(report) if report["name"] == name => {
                node.reasons = report["reasons"].as_array().cloned().unwrap_or_default();
                node.report = Some(report);
            }
            Ok(report) => node.problem = Some(format!("answers as node {}", report["name"])),
            Err(StatusError::Refused { status, reason, .. }) => {
                node.problem = Some(format!("answers {status}: {reason}"));
                node.reasons = self.reasons(address).await.unwrap_or_default();
            }
            Err(_) => {}
        }
        node
    }

    /// Why a node is not ready; needs no login.
    async fn reasons(&self, address: SocketAddr) -> Result<Vec<Value>, StatusError> {
        let request = Handed::get("/health/ready");
        let (_, body) = self.exchange(address, &request, ANSWER_LIMIT).await?;
        Ok(body["reasons"].as_array().cloned().unwrap_or_default())
    }

    pub(crate) async fn get(
        &self,
        address: SocketAddr,
        target: &str,
    ) -> Result<Value, StatusError> {
        self.call(address, "GET", target).await
    }

    /// Sends a method and a target with the token at hand, and logs in at this node if that is
    /// refused or has expired.
    pub(crate) async fn call(
        &self,
        address: SocketAddr,
        method: &'static str,
        target: &str,
    ) -> Result<Value, StatusError> {
        let login = match &self.credential {
            Credential::Token(token) => {
                return self.call_with(address, method, target, token).await;
            }
            Credential::Password(login) => login,
        };
        let known = {
            let tokens = self.tokens.lock();
            tokens.get(&address).or(tokens.get(&self.seed)).cloned()
        };
        if let Some(token) = known {
            match self.call_with(address, method, target, &token).await {
                Err(StatusError::Refused { status: 401, .. }) => {}
                answer => return answer,
            }
        }
        let token = self.log_in(address, login).await?;
        self.tokens.lock().insert(address, token.clone());
        self.call_with(address, method, target, &token).await
    }

    async fn call_with(
        &self,
        address: SocketAddr,
        method: &'static str,
        target: &str,
        token: &str,
    ) -> Result<Value, StatusError> {
        let authorization = format!("Bearer {token}");
        let request = Handed {
            method,
            authorization: Some(&authorization),
            ..Handed::get(target)
        };
        self.success(address, &request, ANSWER_LIMIT).await
    }

    async fn log_in(&self, address: SocketAddr, body: &str) -> Result<String, StatusError> {
        let request = Handed {
            method: "POST",
            content_type: Some("application/json"),
            body: body.as_bytes(),
            ..Handed::get("/users/login")
        };
        let answer = self.success(address, &request, LOGIN_LIMIT).await?;
        let token = answer["access_token"]["token"].as_str();
        token
            .map(str::to_owned)
            .ok_or(StatusError::NoAnswer { address })
    }

    async fn success(
        &self,
        address: SocketAddr,
        request: &Handed<'_>,
        limit: Duration,
    ) -> Result<Value, StatusError> {
        match self.exchange(address, request, limit).await? {
            (200 | 204, body) => Ok(body),
            (status, body) => Err(StatusError::Refused {
                address,
                status,
                reason: body["reason"].as_str().unwrap_or("no reason given").into(),
            }),
        }
    }

    async fn exchange(
        &self,
        address: SocketAddr,
        request: &Handed<'_>,
        limit: Duration,
    ) -> Result<(u16, Value), StatusError> {
        let handover = runtime::timeout(limit, self.peers.hand(address, request)).await;
        if let Some(Handover::Untrusted(reason)) = handover {
            let (key, source) = ("--cert-file", reason.into());
            return Err(TlsError::Refused { key, source }.into());
        }
        let Some(Handover::Answered(answer)) = handover else {
            return Err(StatusError::NoAnswer { address });
        };
        let body = serde_json::from_slice(&answer.body).unwrap_or(Value::Null);
        Ok((answer.status, body))
    }
}
