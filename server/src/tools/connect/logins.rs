//! Logins at single nodes behind a load balancer.
//!
//! Nodes that share no key accept only the tokens that they issued themselves. To ask one of them,
//! a command logs in until the balancer picks that node, and then repeats each request until the
//! balancer picks it again.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use futures::lock::Mutex;

use super::http::{HttpClient, Request};
use super::nodes::LIST;
use super::{Outcome, parsed};

/// Logins in one search for a node.
const LOGINS_MAX: usize = 32;
/// The pause after a failed search. Each login costs a node a password hash.
const SEARCH_PAUSE: Duration = Duration::from_secs(10);

/// The tokens of single nodes. One search runs at a time, and keeps every token that it gets.
#[derive(Default)]
pub(super) struct Logins(Mutex<Found>);

#[derive(Default)]
struct Found {
    /// By replica id.
    tokens: HashMap<u8, String>,
    last_miss: Option<Instant>,
}

impl Logins {
    /// The address and the token to try for `node`. Only a balancer can use that node's token.
    pub(super) async fn bearer(
        &self,
        web: &HttpClient,
        address: SocketAddr,
        node: u8,
    ) -> (SocketAddr, Option<String>) {
        let own = self.0.lock().await.tokens.get(&node).cloned();
        match web.balancers.first().zip(own) {
            Some((balancer, token)) => (balancer, Some(token)),
            None => (address, web.bearer(address)),
        }
    }

    /// Sends a request that another node relays to `node`, which must accept the token too.
    pub(super) async fn relay(
        &self,
        web: &HttpClient,
        address: SocketAddr,
        node: u8,
        request: Request<'_>,
    ) -> Outcome<Vec<u8>> {
        if !web.logs_in_at_balancer(address) {
            // The relaying node can be reached directly, but a login at `node` may still need the
            // balancer.
            let balancer = web.balancers.first().filter(|_| web.has_password());
            return match (web.send(address, request).await, balancer) {
                (Err(error), Some(balancer)) if error.has_status(401) => {
                    self.send(web, balancer, node, request).await
                }
                (answer, _) => answer,
            };
        }
        // One token serves all nodes that share a key, and any node tells that another is down.
        if !self.0.lock().await.tokens.contains_key(&node) {
            match web
                .succeed(address, request, web.bearer(address).as_deref())
                .await
            {
                Err(error) if error.has_status(401) => {}
                answer => return answer,
            }
        }
        self.send(web, address, node, request).await
    }

    /// Sends `request` with a token of `node`, or with any token if that node cannot be found.
    pub(super) async fn send(
        &self,
        web: &HttpClient,
        address: SocketAddr,
        node: u8,
        request: Request<'_>,
    ) -> Outcome<Vec<u8>> {
        // The first token may have expired, or be from before a restart of the node.
        for _ in 0..2 {
            let Some(token) = self.token_of(web, address, node).await? else {
                break;
            };
            match web.succeed(address, request, Some(&token)).await {
                Err(error) if error.has_status(401) => self.0.lock().await.tokens.remove(&node),
                answer => return answer,
            };
        }
        web.send(address, request).await
    }

    async fn token_of(
        &self,
        web: &HttpClient,
        address: SocketAddr,
        node: u8,
    ) -> Outcome<Option<String>> {
        let mut found = self.0.lock().await;
        let is_paused = found
            .last_miss
            .is_some_and(|miss| miss.elapsed() < SEARCH_PAUSE);
        for _ in 0..LOGINS_MAX {
            if is_paused || found.tokens.contains_key(&node) {
                return Ok(found.tokens.get(&node).cloned());
            }
            let token = web.log_in(address).await?;
            let list = parsed(
                &web.succeed(address, Request::get(LIST), Some(&token))
                    .await?,
            );
            if let Some(issuer) = list["node"].as_u64().and_then(|id| id.try_into().ok()) {
                found.tokens.insert(issuer, token);
            }
        }
        found.last_miss = Some(Instant::now());
        Ok(found.tokens.get(&node).cloned())
    }
}
