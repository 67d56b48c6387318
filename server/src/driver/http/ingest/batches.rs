//! Splits a body into messages, and gathers them in one batch for each partition.

use std::borrow::Cow;
use std::collections::BTreeMap;

use biplane_wire::batch::{BATCH_HEADER_SIZE, FRAME_HEADER_SIZE};
use biplane_wire::{BatchBuilder, Partitioning};
use encoding_rs::{Encoding, UTF_8};

use super::query::{Keys, Query, Split};
use super::{bad_request, too_large};
use crate::driver::http::answer::Answer;
use crate::driver::http::produce::{PAYLOAD_MAX, random_id};
use crate::driver::messages::{json, keys};
use crate::driver::os::clock;

/// Most JSON parsers refuse more, so such an element would stop the topic's consumers.
const DEPTH_MAX: usize = 128;
/// What a send has beside its batch: a frame's header, two names and the partition.
const SEND_OVERHEAD: usize = 1024;
const UTF8_MARK: &[u8] = b"\xef\xbb\xbf";

/// The messages for one partition.
pub(super) struct Part<'a> {
    pub(super) partition: u32,
    pub(super) count: u32,
    pub(super) batch: Cow<'a, [u8]>,
}

pub(super) struct Batches {
    pub(super) parts: Vec<Part<'static>>,
    pub(super) bytes: usize,
    /// Messages for which a key was asked, and none found.
    pub(super) without_key: u64,
}

impl Batches {
    /// `partitions` is not empty. `limit` holds for all batches together.
    pub(super) fn build(
        body: &[u8],
        query: &Query,
        partitions: &[u32],
        limit: usize,
    ) -> Result<Self, Answer> {
        let exceeded = || {
            too_large(&format!(
                "The messages, with {FRAME_HEADER_SIZE} bytes and the key for each, are larger \
                 than the limit of {limit} bytes (message_bus.max_message_size)"
            ))
        };
        let (mut id, now) = (random_id()?, clock::wall_micros());
        let keyless = (id % partitions.len() as u128) as usize;
        let place = |key: &[u8]| {
            let index = Partitioning::key_index(key, partitions.len() as u32).unwrap_or(0);
            (index as usize, keys::put(&[], key).into_owned())
        };
        let common = match &query.keys {
            Keys::Common(Some(key)) => place(key),
            _ => (keyless, Vec::new()),
        };
        let mut builders = BTreeMap::new();
        let (mut bytes, mut without_key) = (0, 0);
        for_each_message(body, query.split, |payload| {
            let own = match &query.keys {
                Keys::Field(field) => field.find(payload).map(|key| place(&key)),
                Keys::Unwanted | Keys::Common(_) => None,
            };
            let (index, headers) = own.as_ref().unwrap_or(&common);
            without_key += u64::from(headers.is_empty() && !matches!(query.keys, Keys::Unwanted));
            let builder = builders.entry(partitions[*index]).or_insert_with(|| {
                bytes += BATCH_HEADER_SIZE;
                match query.keys {
                    Keys::Field(_) => BatchBuilder::new(),
                    _ => BatchBuilder::with_capacity(body.len() + body.len() / 2),
                }
            });
            bytes += FRAME_HEADER_SIZE + payload.len() + headers.len();
            if bytes + SEND_OVERHEAD > limit {
                return Err(exceeded());
            }
            if payload.len() > PAYLOAD_MAX {
                return Err(too_large(&format!(
                    "A message has at most {PAYLOAD_MAX} bytes"
                )));
            }
            id = id.wrapping_add(1).max(1);
            let pushed = builder.push(id, now, payload, headers);
            pushed.map(drop).map_err(|_| exceeded())
        })?;
        let finish = |(partition, builder): (u32, BatchBuilder)| {
            Ok(Part {
                partition,
                count: builder.len() as u32,
                batch: builder.finish().map_err(|_| exceeded())?.into(),
            })
        };
        let parts: Result<_, Answer> = builders.into_iter().map(finish).collect();
        Ok(Self {
            parts: parts?,
            bytes,
            without_key,
        })
    }
}

fn for_each_message(
    body: &[u8],
    split: Split,
    mut take: impl FnMut(&[u8]) -> Result<(), Answer>,
) -> Result<(), Answer> {
    match split {
        Split::None if body.is_empty() => Err(bad_request(
            "empty_body",
            "The body is empty, and a message has at least one byte",
        )),
        Split::None => take(body),
        Split::Lines => {
            let text = as_utf8(body)?;
            let mut start = 0;
            for end in memchr::memchr_iter(b'\n', &text).chain([text.len()]) {
                let line = without_marks(&text[start..end]);
                let line = line.strip_suffix(b"\r").unwrap_or(line);
                if !line.is_empty() {
                    take(line)?;
                }
                start = end + 1;
            }
            Ok(())
        }
        Split::Array => for_each_element(without_marks(&as_utf8(body)?), take),
    }
}

/// Converts text that begins with a byte order mark of UTF-16, as `produce` does.
fn as_utf8(body: &[u8]) -> Result<Cow<'_, [u8]>, Answer> {
    let Some((encoding, mark)) = Encoding::for_bom(body).filter(|(it, _)| *it != UTF_8) else {
        return Ok(body.into());
    };
    let text = encoding.decode_without_bom_handling_and_without_replacement(&body[mark..]);
    let reason = "The body begins as UTF-16, and is not valid in that encoding";
    let text = text.ok_or_else(|| bad_request("bad_text", reason))?;
    Ok(text.into_owned().into_bytes().into())
}

/// Each of several joined files may begin with a byte order mark.
fn without_marks(mut text: &[u8]) -> &[u8] {
    while let Some(rest) = text.strip_prefix(UTF8_MARK) {
        text = rest;
    }
    text
}

fn for_each_element(
    text: &[u8],
    mut take: impl FnMut(&[u8]) -> Result<(), Answer>,
) -> Result<(), Answer> {
    let refuse = |rest: &[u8], what: &str| {
        let at = text.len() - rest.len();
        let reason = format!("The body must be one JSON array, with {what} at byte {at}");
        bad_request("bad_array", &reason)
    };
    let mut rest = json::after(text, b'[').ok_or_else(|| refuse(text, "`[`"))?;
    let mut end = json::after(rest, b']');
    while end.is_none() {
        let (element, behind) = json::split_value(rest).ok_or_else(|| refuse(rest, "a value"))?;
        if json::depth(element) > DEPTH_MAX {
            return Err(refuse(
                rest,
                &format!("at most {DEPTH_MAX} levels in the value"),
            ));
        }
        take(element)?;
        end = json::after(behind, b']');
        let next = end.or(json::after(behind, b','));
        rest = next.ok_or_else(|| refuse(behind, "`,` or `]`"))?;
    }
    match end.unwrap_or_default() {
        behind if behind.trim_ascii().is_empty() => Ok(()),
        behind => Err(refuse(behind, "its end")),
    }
}
