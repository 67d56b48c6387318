//! Expands a body as its `Content-Encoding` says.

use std::borrow::Cow;
use std::io::{self, Read};

use super::{bad_request, too_large};
use crate::driver::http::answer::Answer;

/// Every decoder for HTTP must take a window of 8 MiB (RFC 9659).
const ZSTD_WINDOW_LOG_MIN: u32 = 23;

#[derive(Clone, Copy)]
pub(super) enum Coding {
    Identity,
    Gzip,
    Zstd,
}

impl Coding {
    /// `header` is in lower case, and absent for a plain body.
    pub(super) fn of(header: Option<&str>) -> Result<Self, Answer> {
        match header {
            None => Ok(Self::Identity),
            Some("gzip" | "x-gzip") => Ok(Self::Gzip),
            Some("zstd") => Ok(Self::Zstd),
            Some(_) => {
                let reason = "`Content-Encoding` must be one of gzip, zstd and identity";
                let refusal = Answer::transport(415, "unsupported_encoding", reason);
                Err(refusal.with("accept-encoding", "gzip, zstd"))
            }
        }
    }

    /// Stops as soon as the result exceeds `limit`.
    pub(super) fn expand(self, body: &[u8], limit: usize) -> Result<Cow<'_, [u8]>, Answer> {
        let expanded = match self {
            Self::Identity => return Ok(body.into()),
            Self::Gzip => read(flate2::bufread::MultiGzDecoder::new(body), limit),
            Self::Zstd => zstd::Decoder::with_buffer(body).and_then(|mut decoder| {
                decoder.window_log_max(limit.max(1).ilog2().max(ZSTD_WINDOW_LOG_MIN))?;
                read(decoder, limit)
            }),
        };
        match expanded {
            Ok(body) if body.len() <= limit => Ok(body.into()),
            Ok(_) => Err(too_large(&format!(
                "The expanded body is larger than the limit of {limit} bytes (http.max_ingest_size)"
            ))),
            Err(error) => {
                let reason = format!("The body cannot be expanded: {error}");
                Err(bad_request("bad_encoding", &reason))
            }
        }
    }
}

fn read(decoder: impl Read, limit: usize) -> io::Result<Vec<u8>> {
    let mut expanded = Vec::new();
    decoder.take(limit as u64 + 1).read_to_end(&mut expanded)?;
    Ok(expanded)
}
