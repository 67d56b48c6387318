//! Measures the rows for 0.12 of "Pauses in a failover" in docs/reference/delivery.md: the longest
//! time between two acknowledged sends, with the defaults of client and nodes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::site::{Site, Way, program};
use crate::{create_topic, message};

/// For how long the sends are watched after the fault.
const WATCH: Duration = Duration::from_secs(45);

#[derive(Debug, Clone, Copy)]
enum Route {
    Direct(Way),
    Front,
}

/// Passes connections to the node that says that it leads, and ends them when another does.
async fn balance(front: TcpListener, site: Arc<Site>) {
    let (announce, leader) = watch::channel(site.leader());
    for node in 0..site.nodes.len() {
        let site = Arc::downgrade(&site);
        let announce = announce.clone();
        std::thread::spawn(move || {
            while let Some(leads) = site.upgrade().map(|site| site.is(node, "primary")) {
                announce
                    .send_if_modified(|leader| leads && std::mem::replace(leader, node) != node);
                std::thread::sleep(Duration::from_millis(100));
            }
        });
    }
    while let Ok((mut client, _)) = front.accept().await {
        let mut leader = leader.clone();
        let address = site.nodes.address(*leader.borrow_and_update());
        tokio::spawn(async move {
            let mut node = TcpStream::connect(address).await?;
            let relay = Box::pin(tokio::io::copy_bidirectional(&mut client, &mut node));
            futures::future::select(relay, Box::pin(leader.changed())).await;
            std::io::Result::Ok(())
        });
    }
}

async fn longest_pause(route: Route, signal: Signal) -> Duration {
    let front = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = front.local_addr().unwrap();
    let (way, keys) = match route {
        Route::Direct(way) => (way, String::new()),
        Route::Front => {
            let port = address.port();
            (
                Way::Tcp,
                format!("[cluster]\nfront = {{ host = '127.0.0.1', ports.tcp = {port} }}\n"),
            )
        }
    };
    let site = Arc::new(Site::start_with(3, way, program("BIPLANE_BINARY"), &keys));
    let balancer = tokio::spawn(balance(front, Arc::clone(&site)));
    let client = site.client().await;
    create_topic(&client, 1).await;
    let producer = client.producer("s", "t").unwrap().idempotent().build();
    producer.init().await.unwrap();
    producer.send_one(message(0)).await.unwrap();
    sleep(Duration::from_secs(6)).await;
    site.nodes.signal(site.leader(), signal);
    let mut last = Instant::now();
    let mut longest = Duration::ZERO;
    let sends = async {
        loop {
            if producer.send_one(message(1)).await.is_ok() {
                longest = longest.max(std::mem::replace(&mut last, Instant::now()).elapsed());
            }
            sleep(Duration::from_millis(10)).await;
        }
    };
    let _: Result<(), _> = timeout(WATCH, sends).await;
    let pause = longest.max(last.elapsed());
    balancer.abort();
    // The nodes end with the last reference, which a health check may hold.
    while Arc::strong_count(&site) > 1 {
        sleep(Duration::from_millis(10)).await;
    }
    pause
}

#[tokio::test(flavor = "multi_thread", worker_threads = 8)]
#[ignore = "a measurement of three minutes: scripts/sdk-0.12 --long pauses"]
async fn failover_as_applications_see_it() {
    let direct = [Way::Tcp, Way::WebSocket, Way::Quic].map(Route::Direct);
    for signal in [Signal::TERM, Signal::KILL, Signal::STOP] {
        let routes = direct.into_iter().chain([Route::Front]);
        let runs: Vec<_> = routes
            .map(|route| (route, tokio::spawn(longest_pause(route, signal))))
            .collect();
        for (route, run) in runs {
            let pause = run.await.unwrap();
            println!("{route:?}, {signal:?}: {pause:.1?}");
            assert!(pause < WATCH, "the sends did not go on");
        }
    }
}
