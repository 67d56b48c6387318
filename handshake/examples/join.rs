//! Two replicas shake hands: first with the same secret, then with different ones.

use biplane_handshake::{
    Acceptor, Channel, Dialer, Established, Identity, Keys, RejectReason, Then, cluster_id,
};
use biplane_wire::ReplicaId;

/// Replica 0 dials replica 2. Returns whom the acceptor registers, or the first rejection.
fn join(dialer_secret: &str, acceptor_secret: &str) -> Result<Established, RejectReason> {
    let identity = |replica| Identity {
        cluster: cluster_id("orders"),
        replica: ReplicaId(replica),
        replica_count: 3,
    };
    let keys = |secret| Some(Keys::from_secrets(secret, None).expect("at least 32 bytes"));
    // A real driver takes each nonce from the operating system's generator.
    let dialer = Dialer::new(
        identity(0),
        ReplicaId(2),
        keys(dialer_secret),
        Channel::Plaintext,
        [1; 32],
    );
    let acceptor = Acceptor::new(
        identity(2),
        keys(acceptor_secret),
        Channel::Plaintext,
        [2; 32],
    );
    let mut writer = dialer.expect("a valid identity").start();
    let mut reader = acceptor.expect("a valid identity").start();

    // The two sides take turns: hello, challenge, finish.
    loop {
        let Then::Read(machine) = reader.then else {
            unreachable!("a side that is sent a frame is waiting for one");
        };
        let next = machine.step(&writer.send.take().expect("a frame"));
        match next.then {
            Then::Close(reason) => return Err(reason),
            Then::Established(established) if next.send.is_none() => return Ok(established),
            _ => (reader, writer) = (writer, next),
        }
    }
}

fn main() {
    let secret = "a secret of at least 32 bytes ...";
    let established = join(secret, secret).expect("the same secret");
    println!("same secret: registered replica {}", established.peer());
    assert_eq!(established.peer(), ReplicaId(0));

    let reason = join(secret, "another secret of 32 bytes or more").expect_err("another secret");
    println!("different secrets: {reason}");
}

#[test]
fn runs() {
    main();
}
