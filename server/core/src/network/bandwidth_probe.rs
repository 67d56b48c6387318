//! Measures the capacity of an idle link while another link is saturated, to learn whether sending
//! prepares directly would be faster. The node sends a run of [`Mark::Padding`] frames, and times
//! the receipt (an acknowledgement) that the peer returns for the last one.
//!
//! Padding and receipts reuse the header of a state transfer chunk. Its `offset` field has the tick
//! at which the run began, and its `artifact` field the number of frames that follow.

use biplane_vsr::Config;
use biplane_vsr::constants::ticks_from_secs;
use biplane_wire::marks::Mark;
use biplane_wire::{Message, StateChunkHeader};

use super::{Moment, TICK_MICROS};

const SECOND_MICROS: u64 = 1_000_000;
const PIECE_BYTES: u64 = 32 << 10;
/// A run has the bytes that the saturated link carries in one span of time. The span is long enough
/// for this many round trips, so that TCP can speed up, and for `SPAN_BYTES`, within the two bounds
/// below.
const SPAN_ROUND_TRIPS: u64 = 8;
const SPAN_BYTES: u64 = 128 << 10;
const SPAN_MICROS_MIN: u64 = 30_000;
const SPAN_MICROS_MAX: u64 = 160_000;
const RUN_BYTES_MAX: u64 = 4 << 20;
/// The pauses between runs, in spans. The second run comes early, since a brief hang of either node
/// may have spoilt the first.
const PAUSE_SPANS: [u64; 3] = [25, 400, 800];
const PAUSE_MICROS_MAX: u64 = 60 * SECOND_MICROS;
/// How long a measured rate stays valid.
const RATE_TICKS: u64 = ticks_from_secs(5);
/// How long no padding is sent after prepares have saturated the link and so shown its rate.
const PAUSE_AFTER_SATURATION_TICKS: u64 = ticks_from_secs(30);

/// A run of padding whose receipt is outstanding.
#[derive(Debug)]
struct Run {
    began: Moment,
    bytes: u64,
    round_trip_micros: u64,
}

/// The wait for the next run. It ends early once the saturated link is down to a third of `limit`.
#[derive(Clone, Copy, Debug)]
struct Pause {
    until: u64,
    limit: u64,
    /// Index into [`PAUSE_SPANS`].
    step: usize,
}

/// The measured capacity of one link, and the schedule of its runs.
#[derive(Debug, Default)]
pub(super) struct BandwidthProbe {
    run: Option<Run>,
    pause: Option<Pause>,
    bytes_per_second: u64,
    known_until: u64,
}

impl BandwidthProbe {
    /// Returns the link's capacity in bytes per second, if it was measured recently.
    pub(super) fn rate(&self, now: u64) -> Option<u64> {
        (now < self.known_until).then_some(self.bytes_per_second)
    }

    /// Records that prepares saturate the link at this rate.
    pub(super) fn on_saturated(&mut self, limit: u64, now: u64) {
        self.bytes_per_second = limit;
        self.known_until = now + RATE_TICKS;
        self.pause = Some(Pause {
            until: now + PAUSE_AFTER_SATURATION_TICKS,
            limit,
            step: 0,
        });
    }

    /// Keeps the measured rate valid, because the link carries all prepares with capacity to spare.
    pub(super) fn confirm(&mut self, now: u64) {
        if self.rate(now).is_some() {
            self.known_until = now + RATE_TICKS;
        }
        self.pause = None;
    }

    /// Returns the padding frames of a run, if one is due. `limit` is the rate of the saturated
    /// link that this one is compared with.
    pub(super) fn padding_frames(
        &mut self,
        limit: u64,
        round_trip_micros: u64,
        config: &Config,
        now: Moment,
    ) -> Vec<Message> {
        let limit = limit.max(1);
        let step = match self.pause.filter(|pause| limit > pause.limit / 3) {
            Some(pause) if now.tick < pause.until => return Vec::new(),
            Some(pause) if now.tick < pause.until + RATE_TICKS => {
                (pause.step + 1).min(PAUSE_SPANS.len() - 1)
            }
            _ => 0,
        };
        let span = (SPAN_BYTES * SECOND_MICROS / limit)
            .max(SPAN_ROUND_TRIPS * round_trip_micros)
            .clamp(SPAN_MICROS_MIN, SPAN_MICROS_MAX);
        // A run that is too short for its link's round trip says little, so it is repeated less
        // often.
        let pause = PAUSE_SPANS[step] * span.max(SPAN_ROUND_TRIPS * round_trip_micros);
        let until = now.tick + pause.min(PAUSE_MICROS_MAX) / TICK_MICROS;
        self.pause = Some(Pause { until, limit, step });

        let bytes = (limit.saturating_mul(span) / SECOND_MICROS).clamp(1, RUN_BYTES_MAX);
        self.run = Some(Run {
            began: now,
            bytes,
            round_trip_micros,
        });
        let pieces = bytes.div_ceil(PIECE_BYTES);
        let body = vec![0; (bytes / pieces) as usize];
        let piece = |following| {
            let mut header = Mark::Padding.header(config.cluster, config.replica, now.tick);
            header.set_artifact(following);
            Message::sealed(header, &body)
        };
        (0..pieces as u32).rev().map(piece).collect()
    }

    /// Computes the rate from the duration of the run, less one round trip.
    pub(super) fn on_receipt(&mut self, receipt: &StateChunkHeader, now: Moment) {
        if let Some(run) = self.run.take_if(|run| run.began.tick == receipt.offset()) {
            let micros = now
                .micros_since(run.began)
                .saturating_sub(run.round_trip_micros);
            self.bytes_per_second = run.bytes * SECOND_MICROS / micros.max(1);
            self.known_until = now.tick + RATE_TICKS;
        }
    }
}

/// Returns the receipt for a padding frame, if it is the last of its run.
pub(super) fn receipt(piece: &StateChunkHeader, config: &Config) -> Option<Message> {
    let header = Mark::Receipt.header(config.cluster, config.replica, piece.offset());
    (piece.artifact() == 0).then(|| Message::sealed(header, &[]))
}
