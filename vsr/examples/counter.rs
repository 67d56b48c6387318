//! A counter on three replicas that survives the loss of its primary.
//!
//! The network is a queue, time is a loop of ticks, and the log stays in memory. A real driver
//! writes what `Truncate` and `PersistView` ask for before it reports them done, and fills gaps
//! with `biplane-repair`.

use std::collections::VecDeque;

use biplane_vsr::{
    Admission, Boot, Config, Durability, Forward, Input, Limits, Output, Plane, Promotion, Replica,
    Source, Timers,
};
use biplane_wire::{
    ClientId, ClusterId, Command, FrameBuffer, GroupId, Message, Op, Operation, PrepareHeader,
    ReplicaId, RequestNumber, RoutedRequestHeader, decode_replica,
};

/// The application. The body of each op is a number to add.
struct Counter(u64);

impl Plane for Counter {
    fn durability(&self, _: &PrepareHeader) -> Durability {
        Durability::Memory
    }
    fn stamp(&mut self, _: &PrepareHeader, _: &mut [u8]) {}
    fn accept(&mut self, prepare: &Message, _: Source) -> Result<(), &'static str> {
        (prepare.body().len() == 8).then_some(()).ok_or("not a u64")
    }
    fn truncated(&mut self, _: Op, _: &[Message]) {}
    fn promote(&mut self, _: &FrameBuffer) -> Promotion {
        Promotion::Prepare
    }
}

struct Node {
    replica: Replica,
    counter: Counter,
}

impl Node {
    fn open(id: u8) -> Self {
        let config = Config {
            cluster: ClusterId(1),
            replica: ReplicaId(id),
            replica_count: 3,
            group: GroupId(1),
            forward: Forward::Immediately,
            halt_on_fork: true,
            single_in_flight: false,
            limits: Limits::default(),
            timers: Timers::default(),
            incarnation: 0,
            seed: id.into(),
        };
        Self {
            replica: Replica::open(config, Boot::fresh()).expect("a valid configuration"),
            counter: Counter(0),
        }
    }
}

#[derive(Default)]
struct Cluster {
    /// `None` is a crashed node.
    nodes: Vec<Option<Node>>,
    inputs: VecDeque<(usize, Input)>,
    /// The token and the result of the last request that committed.
    reply: Option<(u64, u64)>,
    wall_micros: u64,
}

impl Cluster {
    /// Follows every call into a replica: applies what is committed, then executes the outputs.
    fn finish_step(&mut self, id: usize, mut out: Vec<Output>) {
        let Node { replica, counter } = self.nodes[id].as_mut().expect("a live node");
        while let Some(prepare) = replica.next_committed() {
            counter.0 += u64::from_le_bytes(prepare.body().try_into().expect("a u64"));
            // Only the replica that admitted the request gets its token back.
            if let Some(token) = replica.applied(prepare.header::<PrepareHeader>().op()) {
                self.reply = Some((token, counter.0));
            }
        }
        replica.promote(counter, &mut out);
        for output in out {
            match output {
                Output::Send { to, message } => {
                    let frame = decode_replica(message).expect("a valid frame");
                    self.inputs.push_back((to.0.into(), Input::Frame(frame)));
                }
                Output::Truncate { from } => self.inputs.push_back((id, Input::Truncated { from })),
                Output::PersistView {
                    view,
                    log_view,
                    commit_max,
                } => {
                    let done = Input::ViewPersisted {
                        view,
                        log_view,
                        commit_max,
                    };
                    self.inputs.push_back((id, done));
                }
                Output::Role(role) => println!("replica {id}: {role:?}"),
                Output::Halt(reason) => panic!("replica {id} halted: {reason:?}"),
                _ => {}
            }
        }
    }

    /// Runs ticks of 10 ms until `done` has a value.
    fn run_until<T>(&mut self, done: impl Fn(&Self) -> Option<T>) -> T {
        for _ in 0..10_000 {
            self.wall_micros += 10_000;
            let wall_micros = self.wall_micros;
            self.inputs
                .extend((0..3).map(|id| (id, Input::Tick { wall_micros })));
            while let Some((id, input)) = self.inputs.pop_front() {
                if let Some(Node { replica, counter }) = &mut self.nodes[id] {
                    let mut out = Vec::new();
                    replica.step(input, counter, &mut out);
                    self.finish_step(id, out);
                }
            }
            if let Some(value) = done(self) {
                return value;
            }
        }
        panic!("the cluster made no progress");
    }

    fn primary(&self) -> Option<usize> {
        let leads = |node: &Node| node.replica.is_caught_up_primary();
        self.nodes
            .iter()
            .position(|node| node.as_ref().is_some_and(leads))
    }

    /// Adds `amount` through the primary, and returns the new value once a quorum has the op.
    fn add(&mut self, request: u64, amount: u64) -> u64 {
        let mut header = RoutedRequestHeader::new(Command::Request);
        header.set_client(ClientId(1));
        header.set_request(RequestNumber(request));
        // The core never interprets the operation, but it must be one that the wire format knows.
        header.set_operation(Operation::SendMessages);
        let frame = Message::from_parts(header, &amount.to_le_bytes()).into_unique();

        let id = self.run_until(Self::primary);
        let Node { replica, counter } = self.nodes[id].as_mut().expect("a live node");
        let mut out = Vec::new();
        let admission = replica.admit(frame, request, self.wall_micros, counter, &mut out);
        assert!(matches!(admission, Admission::Prepared { .. }));
        self.finish_step(id, out);
        let (_, value) = self.run_until(|it| it.reply.filter(|(token, _)| *token == request));
        println!("replica {id}: added {amount}, the counter is {value}");
        value
    }
}

fn main() {
    let mut cluster = Cluster::default();
    cluster.nodes.extend((0..3).map(|id| Some(Node::open(id))));
    assert_eq!(cluster.add(1, 5), 5);
    assert_eq!(cluster.add(2, 7), 12);

    println!("replica 0 crashes");
    cluster.nodes[0] = None;
    assert_eq!(cluster.add(3, 30), 42);

    // The backup learns of the last commit from the next heartbeat.
    let agree = |it: &Cluster| it.nodes.iter().flatten().all(|node| node.counter.0 == 42);
    cluster.run_until(|it| agree(it).then_some(()));
    println!("both survivors hold 42");
}

#[test]
fn runs() {
    main();
}
