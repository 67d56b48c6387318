//! `produce --light`: all producers on one thread, with prepared requests, so that the client
//! leaves the cores to the nodes.

use std::io;
use std::os::fd::RawFd;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use biplane_wire::RequestNumber;
use biplane_wire::v12::Context;

use super::BenchError;
use super::calls::{self, Destination};
use super::connection::Connection;
use super::load::{Outcome, Plan, is_transient, pattern, repeat};
use super::multiplexer::{Answer, Multiplexer, Producer};
use super::record::Record;
use crate::driver::os::clock::wall_micros;

/// All parts of the requests except their headers.
struct Requests {
    /// The partitions of all streams.
    partitions: Vec<(Destination, Context)>,
    batch: Vec<u8>,
}

struct Sender {
    connection: Connection,
    requests: Rc<Requests>,
    asked: RequestNumber,
}

impl Producer for Sender {
    fn socket(&self) -> RawFd {
        self.connection.socket
    }

    fn send(&mut self, partition: usize) -> io::Result<()> {
        let (destination, context) = &self.requests.partitions[partition];
        self.connection.context = *context;
        let posted = calls::post(&mut self.connection, destination, &self.requests.batch);
        self.asked = posted.map_err(io::Error::other)?;
        Ok(())
    }

    fn answer(&mut self) -> io::Result<Answer> {
        match self.connection.wait_for_reply(self.asked) {
            Ok(_) => Ok(Answer::Acknowledged),
            Err(error @ BenchError::Status(code)) if is_transient(code) => {
                Ok(Answer::Refused(io::Error::other(error)))
            }
            Err(error) => Err(io::Error::other(error)),
        }
    }
}

/// Producers that have sent once to each partition.
pub(super) struct LightLoad(Multiplexer<Sender>);

impl LightLoad {
    pub(super) fn prepare(
        plan: &Plan,
        control: &mut Connection,
        producers: Vec<Connection>,
    ) -> Result<Self, BenchError> {
        let args = &plan.load.args;
        let mut unused = Record::new(Duration::ZERO);
        let mut partitions = Vec::new();
        for partition in 0..plan.load.partitions() {
            for stream in &plan.streams {
                repeat(&mut unused, || calls::route(control, stream, partition))?;
                let destination = Destination::new(stream, partition, args.batch)?;
                partitions.push((destination, control.context));
            }
        }
        let batch = calls::batch(&pattern(0, args.size), args.batch, wall_micros())?;
        let requests = Rc::new(Requests { partitions, batch });
        let senders = producers.into_iter().map(|connection| Sender {
            connection,
            requests: Rc::clone(&requests),
            asked: RequestNumber(0),
        });
        let started = Multiplexer::start(senders.collect(), requests.partitions.len());
        started.map(Self).map_err(failure)
    }

    /// Warms up and measures. Every send that begins in the measured time counts.
    pub(super) fn run(mut self, plan: &Plan) -> Result<Outcome, BenchError> {
        let outcome = self.measure(plan).map_err(failure);
        plan.failed.store(outcome.is_err(), Ordering::Relaxed);
        outcome
    }

    fn measure(&mut self, plan: &Plan) -> io::Result<Outcome> {
        let args = &plan.load.args;
        let bytes = args.request_size();
        let gap = plan.gap();
        let show_progress = || _ = plan.produced.fetch_add(bytes, Ordering::Relaxed);
        let mut produced = Record::new(args.duration());
        self.0.run(plan.from, gap, |_, _| show_progress())?;
        // A warm-up with a rate returns after its last send, which may be early.
        thread::sleep(plan.from.saturating_duration_since(Instant::now()));
        // The wait for the warm-up's last answers must not shorten the measured time.
        let start = Instant::now();
        let cpu_time = self.0.run(start + args.duration(), gap, |sent, done| {
            show_progress();
            (0..sent.refusals).for_each(|_| produced.retry());
            produced.request(done - start, done - sent.begun, args.batch.into(), bytes);
        })?;
        Ok(Outcome {
            produced,
            consumed: Record::new(args.duration()),
            light_cpu_time: Some(cpu_time),
        })
    }
}

/// Unwraps the error of a [`Sender`].
fn failure(error: io::Error) -> BenchError {
    error.downcast().unwrap_or_else(BenchError::Io)
}
