//! Login, a bound link to every node, and the end of a session (chapter 12 section 1).

use biplane_wire::response::LoginReply;
use biplane_wire::v12::{self, BindSession, Context, Secret, code};
use biplane_wire::{ClientCode, ClientId, Codec as _, Operation};

use super::frames::{Intent, Request, status};
use super::sdk::{LINK_TIMEOUT, Link, Sdk, Session, State};
use crate::requests;
use crate::time::{MILLISECOND, Nanos, SECOND};

/// A sixth of the nodes' heartbeat interval, as with the defaults.
const PING_EVERY: Nanos = 500 * MILLISECOND;

impl Sdk {
    /// Logs in whenever the client has no session.
    pub(super) async fn keep_session(self) {
        loop {
            self.until(Nanos::MAX, |it| {
                (it.session.is_none() && !it.users.is_empty()).then_some(())
            })
            .await;
            let (bits, user) = self.with(|it| {
                let user = if it.prng.chance(600_000) {
                    0
                } else {
                    it.prng.index(it.users.len())
                };
                (it.index << 32 | it.next_number(), it.users[user].clone())
            });
            let secret = std::array::from_fn(|at| bits.to_le_bytes()[at % 8]);
            let session = Session {
                client: ClientId(bits.into()),
                secret,
                epoch: 0,
            };
            for _ in 0..3 {
                let link = self.dial(self.with(State::draw_node));
                if self.log_in(link, session, &user).await.is_some() {
                    break;
                }
                self.close(link);
                self.pause().await;
            }
        }
    }

    async fn log_in(&self, link: Link, mut session: Session, user: &str) -> Option<()> {
        let body = requests::login(v12::VERSION, &session.secret, user);
        let header = self.header(session, Operation::Register, Context::default());
        let request = Request::new(header, &body, Intent::Login);
        let deadline = self.deadline();
        let mut reply = self.exchange(link, &request, deadline).await?;
        while reply.status != 0 {
            self.pause().await;
            reply = self.exchange(link, &request, deadline).await?;
        }
        session.epoch = LoginReply::decode(&reply.payload).ok()?.session;
        self.with(|it| {
            it.watermark = it.watermark.max(reply.header().commit().0);
            it.session = Some(session);
            it.bound.insert(link.node, link);
        });
        Some(())
    }

    /// Binds a link to this node whenever there is none, and pings the one that there is.
    pub(super) async fn keep_link(self, node: u8) {
        while let Some(session) = self.until(Nanos::MAX, |it| it.session).await {
            if let Some(link) = self.link(session, node) {
                let ping = self.command(session, ClientCode::Ping.as_u32(), &[]);
                let reply = self.exchange(link, &ping, self.now() + LINK_TIMEOUT).await;
                if reply.is_none_or(|it| it.status != 0) {
                    self.close(link);
                }
                self.until(self.now() + PING_EVERY, |it| {
                    (it.bound.get(&node) != Some(&link)).then_some(())
                })
                .await;
                continue;
            }
            let link = self.dial(node);
            match self.bind(link, session, true).await {
                Some(0) if self.session() == Some(session) => {
                    self.with(|it| it.bound.insert(node, link));
                    continue;
                }
                Some(status::UNAUTHENTICATED | status::NOT_COMMITTED) => self.give_up(session),
                _ => {}
            }
            self.close(link);
            self.sleep(80 * MILLISECOND).await;
        }
    }

    async fn bind(&self, link: Link, session: Session, has_secret: bool) -> Option<u32> {
        let Session {
            client,
            mut secret,
            epoch,
        } = session;
        secret[31] ^= u8::from(!has_secret);
        let named = if self.chance(100_000) { 0 } else { epoch };
        let body = BindSession::new(
            requests::version(v12::VERSION),
            client,
            named,
            self.with(|it| it.watermark),
            Secret::new(&secret),
        );
        let mut request = self.command(session, code::BIND_SESSION, &body.encode());
        request.intent = Intent::Bind { epoch, has_secret };
        Some(
            self.exchange(link, &request, self.now() + LINK_TIMEOUT)
                .await?
                .status,
        )
    }

    fn give_up(&self, session: Session) {
        if self
            .with(|it| it.session.take_if(|it| *it == session))
            .is_some()
        {
            let links = self.with(|it| {
                it.routes.clear();
                it.views.clear();
                it.retained.clear();
                std::mem::take(&mut it.bound)
            });
            links.into_values().for_each(|link| self.close(link));
        }
    }

    /// Now and then the application logs out, exits without a word, or binds with a wrong secret.
    pub(super) async fn come_and_go(self) {
        loop {
            self.sleep(4 * SECOND).await;
            let Some(session) = self.with(|it| it.session.filter(|_| it.round == 0)) else {
                continue;
            };
            let node = self.with(State::draw_node);
            match (self.pick(&[0, 1, 2]), self.link(session, node)) {
                (0, _) => self.give_up(session),
                // Its links then try to bind again, and must be refused.
                (1, Some(link)) => {
                    let header = self.header(session, Operation::Logout, Context::default());
                    let request = Request::new(header, &[], Intent::Logout);
                    self.with(|it| it.bound.remove(&node));
                    self.exchange(link, &request, self.deadline()).await;
                    self.close(link);
                }
                _ => {
                    let link = self.dial(node);
                    self.bind(link, session, false).await;
                    self.close(link);
                }
            }
        }
    }
}
