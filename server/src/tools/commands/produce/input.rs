//! From the bytes of the input to batches: where a line ends, which partition it goes to, and when
//! a batch is full.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, IsTerminal as _};
use std::os::fd::AsFd as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::SyncSender;
use std::time::{Duration, Instant};

use biplane_wire::{BatchBuilder, Partitioning, USER_HEADERS_SIZE_MAX};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::compression::{self, HEAD_BYTES};
use super::encoding::{self, Decoded};
use super::ignored_fields::IgnoredFields;
use super::outage::Pause;
use super::record::Record;
use super::stop::{CHECK_PERIOD, STOPPED, Stop};
use crate::driver::messages::keys::{self, KEY_BYTES_MAX, KeyField};
use crate::driver::os::clock;
use crate::tools::connect::{Outcome, random};
use crate::tools::files::At as _;
use crate::tools::words;

const READ_BYTES: usize = 256 << 10;
/// Bytes of the batches that are sent together, unless one message is larger.
const CHUNK_BYTES_MAX: usize = 4 << 20;
/// The frame of a message, and what encryption at rest may add to it.
const MESSAGE_OVERHEAD: usize = 128;
/// A batch stores origin timestamps as 32-bit distances in microseconds, which span 71 minutes.
const ORIGIN_SPAN_MAX: u64 = u32::MAX as u64;

pub(super) struct Input {
    reader: BufReader<Decoded>,
    name: String,
    /// After a stop, only the bytes that had arrived are read.
    is_cut_off: bool,
}

impl Input {
    pub(super) fn open(path: Option<&Path>, framing: Framing) -> Outcome<Self> {
        let (file, name) = match path.filter(|path| *path != Path::new("-")) {
            Some(path) => (File::open(path).at(path)?, path),
            None => {
                let name = Path::new("standard input");
                (
                    io::stdin().as_fd().try_clone_to_owned().at(name)?.into(),
                    name,
                )
            }
        };
        Ok(Self {
            reader: BufReader::with_capacity(
                READ_BYTES,
                Decoded::new(file, framing != Framing::Whole),
            ),
            name: name.display().to_string(),
            is_cut_off: false,
        })
    }

    fn file(&self) -> &File {
        self.reader.get_ref().file.get_ref()
    }

    /// Whether its bytes stay where they are, so that another run can read them again.
    pub(super) fn is_file(&self) -> bool {
        let metadata = self.file().metadata();
        metadata.is_ok_and(|metadata| metadata.is_file())
    }

    /// Whether a read would return within `limit`.
    fn is_ready(&self, limit: impl FnOnce() -> Duration) -> bool {
        !self.reader.buffer().is_empty() || self.reader.get_ref().is_done() || {
            let mut asked = [PollFd::new(self.file(), PollFlags::IN)];
            poll(&mut asked, Timespec::try_from(limit()).ok().as_ref()).is_ok_and(|count| count > 0)
        }
    }

    /// Limits the input to the bytes that have arrived, which would be lost with this process.
    /// Those of a file stay where they are.
    fn cut_off(&mut self) {
        if !std::mem::replace(&mut self.is_cut_off, true) {
            let mut waiting = rustix::io::ioctl_fionread(self.file()).unwrap_or(0);
            if self.is_file() {
                self.reader.consume(self.reader.buffer().len());
                waiting = 0;
            }
            self.reader.get_mut().file.set_limit(waiting);
        }
    }

    /// Whether all that had arrived at a stop has been read.
    fn is_exhausted(&self) -> bool {
        self.reader.buffer().is_empty() && self.reader.get_ref().file.limit() == 0
    }

    /// Fails if compressed data begins with the line that was just read.
    fn check_compression(&self, text: &[u8], line: u64) -> Outcome<()> {
        // A header may contain a newline, so the bytes behind a short line count too.
        let mut head = [0; HEAD_BYTES];
        let mut length = 0;
        for part in [text, self.reader.buffer()] {
            let count = part.len().min(HEAD_BYTES - length);
            head[length..length + count].copy_from_slice(&part[..count]);
            length += count;
        }
        let head = &head[..length];
        let name = &self.name;
        let is_first = line == 1;
        let by_beginning = || is_first.then(|| compression::by_beginning(head, Path::new(name)))?;
        let Some((format, command)) = compression::by_signature(head).or_else(by_beginning) else {
            return Ok(());
        };
        let place = match line {
            1 => String::new(),
            _ => format!(" from line {line} on"),
        };
        Err(format!(
            "{name} is compressed with {format}{place}; send the output of `{command}`, or pass \
             --raw to send it unchanged as one message"
        )
        .into())
    }

    /// Adds what one read gives to `message`, up to the end of a line if there are lines.
    fn read(&mut self, framing: Framing, message: &mut Vec<u8>) -> Outcome<Reached> {
        let taken = self.reader.fill_buf().and_then(|mut bytes| match framing {
            Framing::Lines | Framing::Json => bytes.read_until(b'\n', message),
            Framing::Whole => io::Read::read_to_end(&mut bytes, message),
        });
        let taken = match taken {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(Reached::Middle),
            taken => taken.map_err(|error| format!("cannot read {}: {error}", self.name))?,
        };
        self.reader.consume(taken);
        Ok(match framing {
            _ if taken == 0 => Reached::InputEnd,
            Framing::Lines | Framing::Json if message.ends_with(b"\n") => Reached::LineEnd,
            _ => Reached::Middle,
        })
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Reached {
    Middle,
    LineEnd,
    InputEnd,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Framing {
    Lines,
    /// Each line is a [`Record`].
    Json,
    Whole,
}

/// Which partition a message goes to.
#[derive(Clone)]
pub(super) enum Spread {
    One(u32),
    RoundRobin,
    /// The partition of this key.
    Key(Vec<u8>),
    /// The partition of each line's key, which is the text before this separator.
    ByKey(Vec<u8>),
    /// The partition of each message's key, which is this field of its JSON.
    ByField(KeyField),
}

impl Spread {
    /// Returns the partition for a batch whose partition `gone` was deleted, if all its messages
    /// belong to the same one.
    pub(super) fn successor(&self, gone: u32, partitions: u32) -> Option<u32> {
        match self {
            Self::RoundRobin => gone.checked_rem(partitions),
            Self::Key(key) => Some(partition_of(key, partitions)),
            Self::One(_) | Self::ByKey(_) | Self::ByField(_) => None,
        }
    }
}

fn partition_of(key: &[u8], partitions: u32) -> u32 {
    Partitioning::key_index(key, partitions).unwrap_or(0)
}

pub(super) struct Batch {
    pub(super) partition: u32,
    pub(super) count: u32,
    pub(super) bytes: Vec<u8>,
}

/// Consecutive lines, as a batch for each partition.
#[derive(Default)]
pub(super) struct Chunk {
    pub(super) batches: Vec<Batch>,
    pub(super) messages: u32,
    pub(super) payload_bytes: u64,
    pub(super) empty_lines: u64,
    pub(super) last_line: u64,
    /// The input has ended.
    pub(super) is_last: bool,
    /// Its only message ends with the input and not with a newline, so it may be incomplete.
    pub(super) is_unended: bool,
}

pub(super) struct Batcher {
    pub(super) framing: Framing,
    pub(super) spread: Spread,
    /// The topic's number of partitions, as the sender last saw it.
    pub(super) partitions: Arc<AtomicU32>,
    pub(super) headers: Vec<u8>,
    pub(super) count_max: u32,
    /// Bytes of messages that the cluster takes in one request.
    pub(super) request_capacity: usize,
    pub(super) message_max: usize,
    pub(super) linger: Duration,
    pub(super) stop: Stop,
    pub(super) pause: Pause,
}

/// The batch that is being built for one partition.
#[derive(Default)]
struct OpenBatch {
    builder: BatchBuilder,
    /// The earliest and the latest origin timestamp of its messages.
    origins: Option<(u64, u64)>,
}

impl OpenBatch {
    /// [`Self::origins`] with one more message; `None` if they would be too far apart.
    fn origins_with(&self, origin: u64) -> Option<(u64, u64)> {
        let (earliest, latest) = self.origins.unwrap_or((origin, origin));
        Some((earliest.min(origin), latest.max(origin)))
            .filter(|(earliest, latest)| latest - earliest <= ORIGIN_SPAN_MAX)
    }
}

/// The chunk that is being built.
struct Open<'a> {
    built: &'a SyncSender<Outcome<Chunk>>,
    chunk: Chunk,
    batches: BTreeMap<u32, OpenBatch>,
    bytes: usize,
    /// When its first message was read, on both clocks.
    began: (Instant, u64),
    /// Counts the chunks.
    turn: u32,
    /// The topic's number of partitions. It changes only between chunks, whose batches are sent in
    /// any order.
    partitions: u32,
    next_id: u128,
    ignored_fields: IgnoredFields,
}

impl Open<'_> {
    /// Ends the chunk, and blocks until the sender takes it.
    fn close(&mut self) -> Outcome<()> {
        let next = Chunk {
            last_line: self.chunk.last_line,
            ..Chunk::default()
        };
        let mut chunk = std::mem::replace(&mut self.chunk, next);
        for (partition, OpenBatch { builder, .. }) in std::mem::take(&mut self.batches) {
            let count = builder.len() as u32;
            let bytes = builder.finish().map_err(|error| error.to_string())?;
            chunk.batches.push(Batch {
                partition,
                count,
                bytes,
            });
        }
        self.bytes = 0;
        self.turn = self.turn.wrapping_add(1);
        self.built
            .send(Ok(chunk))
            .map_err(|_| "the sender has stopped".into())
    }

    /// Gives the last message a chunk of its own, which the sender can drop at a stop. It still
    /// goes to the partition of the lines before it.
    fn begin_unended(&mut self) -> Outcome<()> {
        if self.chunk.messages > 0 {
            let turn = self.turn;
            self.close()?;
            self.turn = turn;
        }
        self.chunk.is_unended = true;
        Ok(())
    }
}

impl Batcher {
    /// Sends all chunks to `built`. At an invalid line or a stop, it sends the chunks before that,
    /// and then the error.
    pub(super) fn run(&self, mut input: Input, built: &SyncSender<Outcome<Chunk>>) {
        if input.file().is_terminal() {
            eprintln!("Type the messages, one a line; Ctrl-D ends.");
        }
        let outcome = random().and_then(|chance| {
            let first_id = u128::from(u64::from_le_bytes(chance)) << 64;
            let mut open = Open {
                built,
                chunk: Chunk::default(),
                batches: BTreeMap::new(),
                bytes: 0,
                began: (Instant::now(), 0),
                // The start is random, so that commands that send one line each do not all use the
                // first partition.
                turn: (first_id >> 96) as u32,
                partitions: 1,
                next_id: first_id + 1,
                ignored_fields: IgnoredFields::default(),
            };
            let read = self.read_all(&mut input, &mut open);
            open.chunk.is_last = read.is_ok();
            open.close().and(read)
        });
        if let Err(error) = outcome {
            let _ = built.send(Err(error));
        }
    }

    /// Returns when a read will not block, and the sender has no outage. Meanwhile it closes a
    /// chunk that has lingered.
    fn wait_for(&self, input: &mut Input, open: &mut Open<'_>) -> Outcome<()> {
        loop {
            if self.stop.has_come() {
                input.cut_off();
            }
            if input.is_exhausted() {
                return Err(STOPPED.into());
            }
            let rest = || match open.chunk.messages {
                0 => Duration::MAX,
                _ => self.linger.saturating_sub(open.began.0.elapsed()),
            };
            let is_ready = input.is_ready(|| rest().min(CHECK_PERIOD));
            if is_ready && self.pause.is_set() && !input.is_cut_off {
                std::thread::sleep(CHECK_PERIOD);
            } else if is_ready {
                return Ok(());
            } else if rest().is_zero() {
                open.close()?;
            }
        }
    }

    fn read_all(&self, input: &mut Input, open: &mut Open<'_>) -> Outcome<()> {
        let mut message = Vec::new();
        let mut has_warned_of_mark = false;
        let has_lines = self.framing != Framing::Whole;
        loop {
            self.wait_for(input, open)?;
            let reached = input.read(self.framing, &mut message)?;
            let line = open.chunk.last_line + 1;
            if has_lines {
                encoding::remove_marks(&mut message);
            }
            let payload = self.payload(&message);
            // In the middle of a line, its last byte may be the CR of its end.
            let size = payload
                .len()
                .saturating_sub((reached == Reached::Middle).into());
            let fits = match self.framing {
                Framing::Json if size <= Record::line_max(self.message_max) => Ok(()),
                _ => self.check_size(size, line),
            };
            if has_lines && (reached != Reached::Middle || fits.is_err()) {
                input.check_compression(&message, line)?;
            }
            // An editor may have put one newline behind a whole file of such lines.
            let is_suspect = reached == Reached::InputEnd
                || reached == Reached::LineEnd && line == 1
                || fits.is_err();
            if is_suspect && has_lines && payload.trim_ascii_end().contains(&b'\r') {
                words::complain(format_args!(
                    "line {line} has CR alone, which ends no line; `tr` can convert it"
                ));
            }
            fits?;
            match reached {
                Reached::Middle => continue,
                Reached::InputEnd if message.is_empty() && has_lines => return Ok(()),
                Reached::InputEnd => open.begin_unended()?,
                Reached::LineEnd => {}
            }
            if self.framing == Framing::Lines && !has_warned_of_mark {
                has_warned_of_mark = encoding::warn_of_mark(payload, line);
            }
            self.add(payload, line, open)?;
            if reached == Reached::InputEnd {
                return Ok(());
            }
            message.clear();
        }
    }

    /// Returns a line without its line ending.
    fn payload<'a>(&self, message: &'a [u8]) -> &'a [u8] {
        if self.framing == Framing::Whole {
            return message;
        }
        let ended = message.strip_suffix(b"\n");
        ended.map_or(message, |it| it.strip_suffix(b"\r").unwrap_or(it))
    }

    fn check_size(&self, size: usize, line: u64) -> Outcome<()> {
        let (limit, setting) = if self.message_max <= self.request_capacity {
            (self.message_max, "--max-size")
        } else {
            (
                self.request_capacity,
                "the cluster's message_bus.max_message_size",
            )
        };
        match self.framing {
            _ if size <= limit => Ok(()),
            Framing::Lines | Framing::Json => {
                Err(format!("line {line} has more than {limit} bytes; see {setting}").into())
            }
            Framing::Whole => {
                Err(format!("the input has more than {limit} bytes; see {setting}").into())
            }
        }
    }

    fn add(&self, payload: &[u8], line: u64, open: &mut Open<'_>) -> Outcome<()> {
        // The official clients and HTTP know no empty message.
        if payload.is_empty() && self.framing == Framing::Whole {
            return Err("the input is empty, and a message has at least one byte".into());
        } else if payload.is_empty()
            || self.framing == Framing::Json && payload.trim_ascii().is_empty()
        {
            open.chunk.empty_lines += 1;
            open.chunk.last_line = line;
            return Ok(());
        }
        let record = (self.framing == Framing::Json)
            .then(|| Record::parse(payload))
            .transpose();
        let record = record.map_err(|why| format!("line {line} is no message in JSON: {why}"))?;
        let record = record.as_ref();
        let payload = record.map_or(payload, |record| &record.payload);
        let headers = record.map_or(&self.headers, |record| &record.headers);
        let key = self.key(payload, record, line)?;
        let headers = &*key
            .as_deref()
            .map_or(headers.into(), |key| keys::put(headers, key));
        if headers.len() > USER_HEADERS_SIZE_MAX {
            let most = USER_HEADERS_SIZE_MAX;
            return Err(
                format!("line {line} has over {most} bytes of headers with its key").into(),
            );
        }
        if let Some(record) = record {
            self.check_size(payload.len() + headers.len(), line)?;
            open.ignored_fields.warn(&record.ignored, line);
        }
        let size = payload.len() + headers.len() + MESSAGE_OVERHEAD;
        if open.chunk.messages > 0 && open.bytes + size > CHUNK_BYTES_MAX.min(self.request_capacity)
        {
            open.close()?;
        }
        let id = record.and_then(|record| record.id).unwrap_or(open.next_id);
        // A message whose origin timestamp does not fit its batch begins the next chunk.
        loop {
            if open.chunk.messages == 0 {
                open.began = (Instant::now(), clock::wall_micros());
                open.partitions = self.partitions.load(Ordering::Relaxed).max(1);
            }
            let partition =
                self.partition(key.as_deref(), record.and_then(|it| it.partition), open);
            let origin = record.and_then(|record| record.origin_timestamp);
            let origin = origin.unwrap_or(open.began.1);
            let batch = open.batches.entry(partition).or_default();
            if let Some(origins) = batch.origins_with(origin) {
                batch.origins = Some(origins);
                let pushed = batch.builder.push(id, origin, payload, headers);
                pushed.map_err(|error| error.to_string())?;
                break;
            }
            open.close()?;
        }
        open.next_id += 1;
        open.bytes += size;
        open.chunk.messages += 1;
        open.chunk.payload_bytes += payload.len() as u64;
        open.chunk.last_line = line;
        if open.chunk.messages < self.count_max {
            Ok(())
        } else {
            open.close()
        }
    }

    /// The key that the options give a message, or else its own.
    fn key<'a>(
        &'a self,
        payload: &'a [u8],
        record: Option<&'a Record>,
        line: u64,
    ) -> Outcome<Option<Cow<'a, [u8]>>> {
        Ok(match &self.spread {
            Spread::One(_) | Spread::RoundRobin => {
                let own = record.and_then(|it| it.key.as_deref().or_else(|| keys::of(&it.headers)));
                own.map(Cow::Borrowed)
            }
            Spread::Key(key) => Some(key.into()),
            Spread::ByKey(separator) => {
                let mut starts = payload.windows(separator.len()).take(KEY_BYTES_MAX + 1);
                match starts.position(|window| window == separator) {
                    Some(length @ 1..) => Some(payload[..length].into()),
                    _ => return Err(missing_key(payload, line, separator).into()),
                }
            }
            Spread::ByField(field) => Some(field.find(payload).ok_or_else(|| {
                format!(
                    "line {line} has no string or number of 1 to {KEY_BYTES_MAX} bytes at \
                     --key-field"
                )
            })?),
        })
    }

    /// `named` is the partition that the line itself names.
    fn partition(&self, key: Option<&[u8]>, named: Option<u32>, open: &Open<'_>) -> u32 {
        match (&self.spread, named, key) {
            (Spread::One(partition), ..) => *partition,
            (Spread::RoundRobin, Some(partition), _) => partition % open.partitions,
            (.., Some(key)) => partition_of(key, open.partitions),
            (.., None) => open.turn % open.partitions,
        }
    }
}

fn missing_key(payload: &[u8], line: u64, separator: &[u8]) -> String {
    // Spreadsheets save CSV with the separator of their locale.
    let usual = [(b';', "semicolons"), (b'\t', "tabs"), (b',', "commas")];
    let is_other = |byte: u8| separator != [byte] && payload.contains(&byte);
    let found = usual.into_iter().find(|(byte, _)| is_other(*byte));
    let hint = found.map(|(_, name)| format!("; it has {name}, so check --key-separator"));
    format!(
        "line {line} has no key of 1 to {KEY_BYTES_MAX} bytes before the separator{}",
        hint.unwrap_or_default()
    )
}
