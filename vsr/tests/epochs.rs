//! A later login fences the requests of an earlier one.

use biplane_vsr::mutation::Bug;
use biplane_vsr::sessions::{Check, ClientTable};
use biplane_wire::{
    Checksum, ClientId, Command, Message, Op, PrepareHeader, ReplyHeader, RequestNumber,
};

#[test]
fn a_request_of_a_superseded_session_is_refused() {
    Bug::EpochIgnored.assert_caught_by(|| {
        let (client, mut table) = (ClientId(7), ClientTable::new(4));
        for op in [1, 2] {
            let mut prepare = PrepareHeader::new(Command::Prepare);
            prepare.set_client(client);
            prepare.set_op(Op(op));
            let reply = Message::from_parts(ReplyHeader::new(Command::Reply), &[]);
            table.commit_register(&prepare, reply);
        }
        let check = |epoch| table.check(client, epoch, RequestNumber(1), Checksum(0));
        assert_eq!(check(1), Check::SessionTooLow);
        assert_eq!(check(2), Check::New);
    });
}
