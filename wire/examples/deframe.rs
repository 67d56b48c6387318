//! Builds a client's `SendMessages` frame, feeds it to a deframer in pieces as a socket would, and
//! reads the messages back.

use std::error::Error;

use biplane_wire::{
    BatchBuilder, ClientId, Command, Deframer, FRAME_SIZE_MAX_DEFAULT, Identifier, Message,
    Operation, Partitioning, RequestHeader, RequestNumber, SendMessages, SendMetadata,
};

fn main() -> Result<(), Box<dyn Error>> {
    let mut batch = BatchBuilder::new();
    batch.push(1, 1_700_000_000_000_000, b"hello", &[])?;
    batch.push(2, 1_700_000_000_000_000, b"world", &[])?;
    let destination = SendMetadata {
        stream: Identifier::named("shop")?,
        topic: Identifier::named("orders")?,
        partitioning: Partitioning::Balanced,
        messages_count: 2,
    };
    let mut header = RequestHeader::new(Command::Request);
    header.set_client(ClientId(7));
    header.set_session(1);
    header.set_request(RequestNumber(1));
    header.set_operation(Operation::SendMessages);
    let body = SendMessages::encode(&destination, &batch.finish()?);
    let bytes = Message::from_parts(header, &body).to_vec();

    let mut deframer = Deframer::new(FRAME_SIZE_MAX_DEFAULT);
    let mut payloads = Vec::new();
    for piece in bytes.chunks(100) {
        assert_eq!(deframer.push(piece), piece.len());
        while let Some(frame) = deframer.next_ref()? {
            println!("a request of {} bytes", frame.size());
            // Decoding verifies the checksums, and borrows the payloads from the frame.
            for message in SendMessages::decode(frame.body())?.batch.frames() {
                payloads.push(String::from_utf8(message.payload.to_vec())?);
            }
        }
    }
    deframer.finish()?;
    println!("{payloads:?}");
    assert_eq!(payloads, ["hello", "world"]);
    Ok(())
}

#[test]
fn runs() {
    main().expect("the example works");
}
