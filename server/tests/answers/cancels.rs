//! A cancel of protocol 0.12 gets no reply, except before a login (chapter 11 section 6.8).

use biplane_wire::request::{ClientVersion, LoginPassword};
use biplane_wire::response::LoginReply;
use biplane_wire::v12::{self, Secret};
use biplane_wire::{
    Checksum, ClientCode, ClientId, Codec as _, Command, ErrorCode, Message, Name, Operation,
    ReplyHeader, RequestHeader, RequestNumber, ResultSection, Text8, Text32,
};

use super::ready;
use crate::support::deployment::Setup;
use crate::support::raw_client::RawClient;
use crate::support::{PASSWORD, USER};

pub(super) fn header(operation: Operation, session: u64, request: u64) -> RequestHeader {
    let mut header = RequestHeader::new(Command::Request);
    header.set_client(ClientId(7));
    header.set_operation(operation);
    header.set_session(session);
    header.set_request(RequestNumber(request));
    if operation != Operation::NonReplicated {
        header.set_request_checksum(Checksum(u128::from(request) + 1));
    }
    header
}

pub(super) fn post(link: &mut RawClient, header: RequestHeader, body: &[u8]) {
    let frame = Message::from_parts(header, body).to_vec();
    link.post_frame(&frame).unwrap();
}

/// Logs in as root; the epoch of the session.
pub(super) fn log_in(link: &mut RawClient) -> u64 {
    let version = ClientVersion {
        protocol: v12::VERSION,
        sdk_name: Name::new("raw").unwrap(),
        sdk_version: Name::new("1").unwrap(),
    };
    let credentials = LoginPassword {
        username: Name::new(USER).unwrap(),
        password: Text8::new(PASSWORD).unwrap(),
        context: Text32(""),
    };
    let mut body = Vec::new();
    version.write(&mut body);
    Secret::new(&[1; 32]).write(&mut body);
    credentials.write(&mut body);
    post(link, header(Operation::Register, 0, 0), &body);
    let reply = link.answer().unwrap();
    let Ok(ResultSection::Success(payload)) = ResultSection::decode(reply.body()) else {
        panic!("the login is refused: {reply:?}");
    };
    LoginReply::decode(payload).unwrap().session
}

/// The status of the reply to a cancel. A ping follows it, so no reply needs no timeout.
fn cancel(link: &mut RawClient, session: u64, request: u64) -> Option<u32> {
    let ping = request + 1;
    for (code, number) in [
        (v12::code::CANCEL, request),
        (ClientCode::Ping.as_u32(), ping),
    ] {
        let mut command = header(Operation::NonReplicated, session, number);
        command.set_code(code);
        post(link, command, &[]);
    }
    let mut status = None;
    loop {
        let reply = *link.answer().unwrap().header::<ReplyHeader>();
        if reply.request() == RequestNumber(ping) {
            return status;
        }
        status = Some(reply.status());
    }
}

#[test]
fn a_cancel_gets_no_reply_after_its_session_has_ended() {
    let (cluster, _) = ready(Setup::new(1), &[]);
    let mut link = RawClient::connect(cluster.ports(0).tcp.address).unwrap();
    let unauthenticated = ErrorCode::Unauthenticated.as_u32();
    assert_eq!(cancel(&mut link, 0, 1), Some(unauthenticated));

    let session = log_in(&mut link);
    assert_eq!(cancel(&mut link, session, 3), None, "in the session");

    post(&mut link, header(Operation::Logout, session, 5), &[]);
    assert_eq!(link.answer().unwrap().header::<ReplyHeader>().status(), 0);
    assert_eq!(cancel(&mut link, session, 6), None, "after the logout");
}
