//! What an idle link could carry, measured with [`Mark::Padding`] while another link is full.

use biplane_vsr::Config;
use biplane_wire::marks::Mark;
use biplane_wire::{Message, StateChunkHeader};

use super::{Moment, TICK_MICROS};

const SECOND_MICROS: u64 = 1_000_000;
const PIECE_BYTES: u64 = 32 << 10;
/// A run is what the full link carries in a span: long enough for TCP to gather speed, and for
/// these bytes, but within these bounds.
const SPAN_ROUND_TRIPS: u64 = 8;
const SPAN_BYTES: u64 = 128 << 10;
const SPAN_MICROS_MIN: u64 = 30_000;
const SPAN_MICROS_MAX: u64 = 160_000;
const RUN_BYTES_MAX: u64 = 4 << 20;
/// Spans from one run to the next. The second comes early, since the first may have met a pause.
const PAUSE_SPANS: [u64; 3] = [25, 400, 800];
const PAUSE_MICROS_MAX: u64 = 60 * SECOND_MICROS;
/// Ticks for which a rate counts.
const RATE_TICKS: u64 = 500;
/// Ticks without padding after prepares have shown the rate.
const SHOWN_TICKS: u64 = 3_000;

/// Padding that is under way.
#[derive(Debug)]
struct Run {
    began: Moment,
    bytes: u64,
    round_trip_micros: u64,
}

/// The wait for the next run. It ends early once the full link is down to a third of `limit`.
#[derive(Clone, Copy, Debug)]
struct Pause {
    until: u64,
    limit: u64,
    /// Index into [`PAUSE_SPANS`].
    step: usize,
}

#[derive(Debug, Default)]
pub(super) struct Gauge {
    run: Option<Run>,
    pause: Option<Pause>,
    bytes_per_second: u64,
    known_until: u64,
}

impl Gauge {
    /// Bytes a second, if the link has shown them of late.
    pub(super) fn rate(&self, now: u64) -> Option<u64> {
        (now < self.known_until).then_some(self.bytes_per_second)
    }

    /// Prepares fill the link at this rate.
    pub(super) fn note_full(&mut self, limit: u64, now: u64) {
        self.bytes_per_second = limit;
        self.known_until = now + RATE_TICKS;
        self.pause = Some(Pause {
            until: now + SHOWN_TICKS,
            limit,
            step: 0,
        });
    }

    /// The link carries all prepares with room to spare, which confirms its rate.
    pub(super) fn confirm(&mut self, now: u64) {
        if self.rate(now).is_some() {
            self.known_until = now + RATE_TICKS;
        }
        self.pause = None;
    }

    /// The padding that is due for a comparison with a link that is full at `limit`.
    pub(super) fn pad(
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
        // A run that is too short for its link tells little, so it is repeated less often.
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

    pub(super) fn hear(&mut self, receipt: &StateChunkHeader, now: Moment) {
        if let Some(run) = self.run.take_if(|run| run.began.tick == receipt.offset()) {
            let micros = now
                .micros_since(run.began)
                .saturating_sub(run.round_trip_micros);
            self.bytes_per_second = run.bytes * SECOND_MICROS / micros.max(1);
            self.known_until = now.tick + RATE_TICKS;
        }
    }
}

/// The answer to a piece of padding, if it is the last.
pub(super) fn receipt(piece: &StateChunkHeader, config: &Config) -> Option<Message> {
    let header = Mark::Receipt.header(config.cluster, config.replica, piece.offset());
    (piece.artifact() == 0).then(|| Message::sealed(header, &[]))
}
