//! A member of a group hangs, and the operator sees for how long, and where it runs.

use biplane_wire::Operation;

use super::site::Site;
use crate::support::background::Background;
use crate::support::deployment::LIMIT;
use crate::support::{ensure, wait_until};

const STALLED: &str = "biplane_consumer_stalled_seconds{stream=\"s\",topic=\"t\",kind=\"group\",\
                       consumer=\"g\"}";
/// Stream `s`, topic `t` and group `g`.
const GROUP: &[u8] = b"\x02\x01s\x02\x01t\x02\x01g";

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_hung_member_shows_beside_one_that_works() {
    let mut site = Site::start(3);
    site.run("topic create s t --partitions 2");
    site.run("consume s t --group g");
    let worker = site.secret("user create worker --consume s/t --with-token");
    let primary = site.cluster.primary();
    let mut hung = site.cluster.raw(primary);
    hung.write(Operation::JoinConsumerGroup, GROUP).unwrap();
    let working = Background::start(
        &mut site.command(&format!("consume s t --group g --follow --token={worker}")),
    );
    let backup = (primary + 1) % 3;
    site.address = site.http(backup);
    assert_eq!(site.cluster.metric(primary, STALLED), Ok(0.0));
    wait_until("a stall", LIMIT, || {
        hung.ping().unwrap();
        site.produce("s t --partition 0", "line\n");
        site.produce("s t --partition 1", "line\n");
        let seconds = site.cluster.metric(primary, STALLED)?;
        ensure(
            seconds >= 3.0 && working.told().contains("line"),
            format!("{seconds} s"),
        )
    });
    assert!(
        site.cluster
            .metric(primary, "biplane_consumer_stalled_max_seconds")
            .unwrap()
            >= 3.0
    );
    assert!(site.json("lag")["consumers"][0]["stalled_seconds"].as_u64() >= Some(3));

    let (socket, _) = hung.into_poll("s", "t", 1);
    let address = socket.local_addr().unwrap().to_string();
    let clients = &site.json("group describe s t g")["clients"];
    assert!(
        clients[0]["user"] == "iggy" && clients[0]["address"] == address,
        "{clients}"
    );
    assert!(
        clients[1]["user"] == "worker" && clients[1]["address"].is_string(),
        "{clients}"
    );
    assert!(site.run("group describe s t g").contains(&address));
    let narrow = site.run(&format!("group describe s t g --token={worker}"));
    assert!(
        narrow.contains("stalled") && !narrow.contains("127.0.0.1"),
        "{narrow}"
    );

    assert!(site.audit("outcome=refused").is_empty());
    drop(socket);
    wait_until("the end of the stall", LIMIT, || {
        let seconds = site
            .cluster
            .metric(backup, "biplane_consumer_stalled_max_seconds")?;
        ensure(seconds == 0.0, format!("{seconds} s"))
    });
}
