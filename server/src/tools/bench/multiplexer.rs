//! One thread that keeps one send in flight on each of many connections.
//!
//! It knows no protocol, so that `benches/measure` can load another system with the same loop.

use std::collections::VecDeque;
use std::io;
use std::os::fd::RawFd;
use std::time::{Duration, Instant};

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use rustix::time::{ClockId, clock_gettime};

/// The pause before a refused send is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(5);
/// How long a send is repeated, and how long the loop waits without any answer.
const ANSWER_LIMIT: Duration = Duration::from_secs(30);

/// A connection with a blocking socket.
pub(super) trait Producer {
    fn socket(&self) -> RawFd;

    /// Writes a send to the partition with this index.
    fn send(&mut self, partition: usize) -> io::Result<()>;

    /// Reads the answer to the last send. The loop calls this once the socket is readable.
    fn answer(&mut self) -> io::Result<Answer>;
}

pub(super) enum Answer {
    Acknowledged,
    /// The server asks for a repetition. The error ends the load if the refusals last.
    Refused(io::Error),
}

/// A send with all its attempts.
#[derive(Clone, Copy)]
pub(super) struct Sent {
    partition: usize,
    pub(super) begun: Instant,
    pub(super) refusals: u32,
}

/// When the sends of a run begin.
#[derive(Clone, Copy)]
struct Schedule {
    due: Instant,
    /// Interval between two sends, over all producers. A run that is late catches up.
    gap: Duration,
    end: End,
}

#[derive(Clone, Copy)]
enum End {
    AfterSends(usize),
    At(Instant),
}

impl Schedule {
    /// When the next send is due; `None` once the run is over.
    fn next(&self, now: Instant) -> Option<Instant> {
        match self.end {
            End::AfterSends(left) if left > 0 => Some(self.due),
            End::At(end) if now < end && self.due < end => Some(self.due),
            _ => None,
        }
    }

    fn advance(&mut self) {
        self.due += self.gap;
        if let End::AfterSends(left) = &mut self.end {
            *left -= 1;
        }
    }
}

/// Producers that together send to one partition after the other.
pub(super) struct Multiplexer<P> {
    poll: Poll,
    producers: Vec<P>,
    /// The unanswered send of each producer.
    in_flight: Vec<Option<Sent>>,
    idle: VecDeque<usize>,
    /// Refused sends, each with the time of its retry and its producer, earliest first.
    refused: VecDeque<(Instant, usize, Sent)>,
    partitions: usize,
    next_partition: usize,
}

impl<P: Producer> Multiplexer<P> {
    /// Sends once to each partition, so that no run measures how a partition is opened.
    pub(super) fn start(producers: Vec<P>, partitions: usize) -> io::Result<Self> {
        let poll = Poll::new()?;
        let registry = poll.registry();
        for (index, producer) in producers.iter().enumerate() {
            let socket = producer.socket();
            registry.register(&mut SourceFd(&socket), Token(index), Interest::READABLE)?;
        }
        let mut multiplexer = Self {
            poll,
            in_flight: vec![None; producers.len()],
            idle: (0..producers.len()).collect(),
            refused: VecDeque::new(),
            producers,
            partitions,
            next_partition: 0,
        };
        multiplexer.run_sends(partitions)?;
        Ok(multiplexer)
    }

    /// Makes so many sends at the highest rate.
    pub(super) fn run_sends(&mut self, count: usize) -> io::Result<()> {
        self.drive(End::AfterSends(count), Duration::ZERO, |_, _| ())
    }

    /// Begins a send every `gap` until `end`, and reports each with the time of its
    /// acknowledgement, even a time after `end`. Returns the CPU time that this thread took.
    pub(super) fn run(
        &mut self,
        end: Instant,
        gap: Duration,
        acknowledged: impl FnMut(Sent, Instant),
    ) -> io::Result<Duration> {
        let before = cpu_time();
        self.drive(End::At(end), gap, acknowledged)?;
        Ok(cpu_time().saturating_sub(before))
    }

    fn drive(
        &mut self,
        end: End,
        gap: Duration,
        mut acknowledged: impl FnMut(Sent, Instant),
    ) -> io::Result<()> {
        let due = Instant::now();
        let mut schedule = Schedule { due, gap, end };
        let mut events = Events::with_capacity(self.producers.len());
        loop {
            let wake = self.send_all_due(&mut schedule)?;
            if wake.is_none() && self.idle.len() == self.producers.len() {
                return Ok(());
            }
            self.wait(&mut events, wake)?;
            for event in &events {
                if let Some(sent) = self.receive(event.token().0)? {
                    let now = Instant::now();
                    acknowledged(sent, now);
                    self.begin_if_due(&mut schedule, now)?;
                }
            }
        }
    }

    /// Returns when the next send or repetition is due, unless only an answer can lead to one.
    fn send_all_due(&mut self, schedule: &mut Schedule) -> io::Result<Option<Instant>> {
        let mut now = Instant::now();
        while let Some(&(due, producer, sent)) = self.refused.front()
            && due <= now
        {
            self.refused.pop_front();
            self.send(producer, sent)?;
        }
        while self.begin_if_due(schedule, now)? {
            now = Instant::now();
        }
        let send = schedule.next(now).filter(|_| !self.idle.is_empty());
        let repetition = self.refused.front().map(|(due, ..)| *due);
        Ok(send.into_iter().chain(repetition).min())
    }

    /// Returns whether a send was due and had an idle producer.
    fn begin_if_due(&mut self, schedule: &mut Schedule, now: Instant) -> io::Result<bool> {
        if schedule.next(now).is_none_or(|due| due > now) {
            return Ok(false);
        }
        let Some(producer) = self.idle.pop_front() else {
            return Ok(false);
        };
        let sent = Sent {
            partition: self.next_partition,
            begun: now,
            refusals: 0,
        };
        self.next_partition = (self.next_partition + 1) % self.partitions;
        schedule.advance();
        self.send(producer, sent)?;
        Ok(true)
    }

    fn send(&mut self, producer: usize, sent: Sent) -> io::Result<()> {
        self.in_flight[producer] = Some(sent);
        self.producers[producer].send(sent.partition)
    }

    fn wait(&mut self, events: &mut Events, wake: Option<Instant>) -> io::Result<()> {
        let pause = wake.map(|wake| wake.saturating_duration_since(Instant::now()));
        match self.poll.poll(events, pause.or(Some(ANSWER_LIMIT))) {
            Ok(()) if events.is_empty() && wake.is_none() => Err(io::ErrorKind::TimedOut.into()),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(()),
            other => other,
        }
    }

    /// Reads the answer of a producer, and returns its send if that is acknowledged.
    fn receive(&mut self, producer: usize) -> io::Result<Option<Sent>> {
        // The server may close an idle connection. The producer's next send then fails.
        let Some(mut sent) = self.in_flight[producer].take() else {
            return Ok(None);
        };
        match self.producers[producer].answer()? {
            Answer::Acknowledged => {
                self.idle.push_back(producer);
                Ok(Some(sent))
            }
            Answer::Refused(error) if sent.begun.elapsed() > ANSWER_LIMIT => Err(error),
            Answer::Refused(_) => {
                sent.refusals += 1;
                let due = Instant::now() + RETRY_PAUSE;
                self.refused.push_back((due, producer, sent));
                Ok(None)
            }
        }
    }
}

fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}
