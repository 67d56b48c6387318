//! Serves one image file over FUSE, at one rate for reads and writes together.
//!
//! A cgroup would give each direction a rate of its own, and in version 1 it does not slow
//! `syncfs` or writeback at all. The layouts are those of `linux/fuse.h`, version 7.31.

use std::fs::File;
use std::io::{IoSlice, Read as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

const FORGET: u32 = 2;
const GETATTR: u32 = 3;
const OPEN: u32 = 14;
const READ: u32 = 15;
const WRITE: u32 = 16;
const RELEASE: u32 = 18;
const FSYNC: u32 = 20;
const INIT: u32 = 26;
const INTERRUPT: u32 = 36;
const BATCH_FORGET: u32 = 42;

const REQUEST_HEADER: usize = 40;
const WRITE_HEADER: usize = 40;
const REPLY_HEADER: usize = 16;
const TRANSFER_MAX: u32 = 1 << 20;
/// The device makes up for this much of the time in which it had no core.
const CREDIT: Duration = Duration::from_millis(20);

pub(crate) struct Device {
    image: File,
    /// Bytes per second; zero for no limit.
    rate: Arc<AtomicU64>,
    busy_until: Instant,
}

impl Device {
    pub(crate) fn new(image: File, rate: Arc<AtomicU64>) -> Self {
        Self {
            image,
            rate,
            busy_until: Instant::now(),
        }
    }

    /// Answers the kernel until the file is unmounted.
    pub(crate) fn serve(mut self, mut kernel: File) {
        let mut buffer = vec![0; 2 * TRANSFER_MAX as usize];
        while let Ok(length) = kernel.read(&mut buffer) {
            let (header, body) = buffer[..length].split_at(REQUEST_HEADER);
            let opcode = u32::from_ne_bytes(field(header, 4));
            if matches!(opcode, FORGET | BATCH_FORGET | INTERRUPT) {
                continue;
            }
            let (error, reply) = match self.answer(opcode, body) {
                Ok(reply) => (0, reply),
                Err(errno) => (-errno, Vec::new()),
            };
            let length = ((REPLY_HEADER + reply.len()) as u32).to_ne_bytes();
            let unique = &header[8..16];
            let parts = [&length, &error.to_ne_bytes(), unique, &reply];
            // It fails for a request that was abandoned.
            let _ = kernel.write_vectored(&parts.map(IoSlice::new));
        }
    }

    fn answer(&mut self, opcode: u32, body: &[u8]) -> Result<Vec<u8>, i32> {
        let offset = || u64::from_ne_bytes(field(body, 8));
        let size = || u32::from_ne_bytes(field(body, 16));
        match opcode {
            INIT => Ok(init_reply()),
            GETATTR => Ok(attributes(self.image.metadata().or(Err(libc::EIO))?.len())),
            OPEN => {
                const DIRECT_IO: u32 = 1;
                Ok(record(16, &[(8, &DIRECT_IO.to_ne_bytes())]))
            }
            READ => {
                let mut bytes = vec![0; size() as usize];
                let outcome = self.image.read_exact_at(&mut bytes, offset());
                self.take_time(size());
                outcome.and(Ok(bytes)).or(Err(libc::EIO))
            }
            WRITE => {
                let outcome = self.image.write_all_at(&body[WRITE_HEADER..], offset());
                self.take_time(size());
                outcome.or(Err(libc::EIO))?;
                Ok(record(8, &[(0, &size().to_ne_bytes())]))
            }
            // The image is not synced, which keeps the host's disk out of the figures.
            FSYNC | RELEASE => Ok(Vec::new()),
            _ => Err(libc::ENOSYS),
        }
    }

    fn take_time(&mut self, bytes: u32) {
        let rate = self.rate.load(Ordering::Relaxed);
        let nanos = (u64::from(bytes) * 1_000_000_000).checked_div(rate);
        let now = Instant::now();
        let start = self.busy_until.max(now - CREDIT);
        self.busy_until = start + Duration::from_nanos(nanos.unwrap_or(0));
        thread::sleep(self.busy_until.saturating_duration_since(now));
    }
}

fn init_reply() -> Vec<u8> {
    const BIG_WRITES: u32 = 1 << 5;
    const MAX_PAGES: u32 = 1 << 22;
    let major = 7u32.to_ne_bytes();
    let minor = 31u32.to_ne_bytes();
    let flags = (BIG_WRITES | MAX_PAGES).to_ne_bytes();
    let bytes = TRANSFER_MAX.to_ne_bytes();
    let pages = ((TRANSFER_MAX / 4096) as u16).to_ne_bytes();
    record(
        64,
        &[
            (0, &major),
            (4, &minor),
            (12, &flags),
            (20, &bytes),
            (28, &pages),
        ],
    )
}

fn attributes(size: u64) -> Vec<u8> {
    let inode = 1u64.to_ne_bytes();
    let size = size.to_ne_bytes();
    let mode = 0o100_600u32.to_ne_bytes();
    let links = 1u32.to_ne_bytes();
    record(104, &[(16, &inode), (24, &size), (76, &mode), (80, &links)])
}

/// Zeros, with each field at its position.
fn record(length: usize, fields: &[(usize, &[u8])]) -> Vec<u8> {
    let mut bytes = vec![0; length];
    for (position, value) in fields {
        bytes[*position..][..value.len()].copy_from_slice(value);
    }
    bytes
}

fn field<const N: usize>(bytes: &[u8], position: usize) -> [u8; N] {
    *bytes[position..].first_chunk().expect("a whole request")
}
