//! Encrypts and decrypts batches for encryption at rest. Each payload and each block of user
//! headers is stored as `nonce ‖ ciphertext ‖ tag` (spec chapter 10 section 2).
//!
//! The plane knows only this layout. The key, the algorithm and the nonces belong to the host's
//! [`Cipher`], so the plane stays deterministic if the cipher is.

use biplane_wire::batch::FRAME_HEADER_SIZE;
use biplane_wire::{BatchHeader, FrameBuffer, RoutedRequestHeader, xxh3};

use super::batch::BATCH_HEADER;
use super::gap;
use super::poll_reply::BodyPart;
use crate::config::cipher::all_keys;
pub use crate::config::cipher::{Cipher, NONCE_BYTES, SharedCipher, TAG_BYTES};

/// The number of bytes that encryption adds to a payload, or to a block of user headers.
pub const GROWTH: usize = NONCE_BYTES + TAG_BYTES;
/// The number of bytes from the start of a batch that [`first_message_end`] needs.
pub const HEAD_BYTES: usize = BATCH_HEADER + FRAME_HEADER_SIZE;

// A message header begins with its checksum, and has these fields at fixed positions (spec chapter
// 01 section 12.2).
const CHECKSUM_BYTES: usize = 8;
const OFFSET_DELTA_AT: usize = 24;
const USER_HEADERS_LENGTH_AT: usize = 32;
const PAYLOAD_LENGTH_AT: usize = 36;

/// One message of a batch.
struct Frame<'a> {
    header: &'a [u8; FRAME_HEADER_SIZE],
    payload: &'a [u8],
    user_headers: &'a [u8],
}

impl<'a> Frame<'a> {
    /// Splits the first message off `frames`.
    fn take(frames: &mut &'a [u8]) -> Option<Self> {
        let (header, rest) = frames.split_first_chunk()?;
        let (payload, rest) = rest.split_at_checked(length(header, PAYLOAD_LENGTH_AT))?;
        let (user_headers, rest) = rest.split_at_checked(length(header, USER_HEADERS_LENGTH_AT))?;
        *frames = rest;
        Some(Self {
            header,
            payload,
            user_headers,
        })
    }

    /// Returns the bytes that encryption adds. The payload is always encrypted, the user headers
    /// only if there are any.
    fn growth(&self) -> usize {
        GROWTH * (1 + usize::from(!self.user_headers.is_empty()))
    }
}

fn length(header: &[u8; FRAME_HEADER_SIZE], at: usize) -> usize {
    u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]) as usize
}

fn frames(mut bytes: &[u8]) -> impl Iterator<Item = Frame<'_>> {
    std::iter::from_fn(move || Frame::take(&mut bytes))
}

/// Returns the number of bytes that encryption adds to a verified batch.
pub(crate) fn growth(batch: &[u8]) -> usize {
    frames(&batch[BATCH_HEADER..]).map(|it| it.growth()).sum()
}

/// Encrypts the batch of an admitted request in place, which makes the request longer by `growth`.
/// The batch checksum is left zero, because stamping computes it.
pub(crate) fn encrypt_request(
    cipher: &dyn Cipher,
    mut request: FrameBuffer,
    growth: usize,
) -> Option<FrameBuffer> {
    let plain = frames(request.body().get(BATCH_HEADER..)?);
    let lengths = plain.map(|it| (it.payload.len(), it.user_headers.len()));
    let (lengths, from): (Vec<_>, _) = (lengths.collect(), request.body().len());
    request.extend(growth);
    let mut header = *request.header::<RoutedRequestHeader>();
    header.frame.set_size(u32::try_from(request.size()).ok()?);
    request.set_header(&header);
    let body = request.body_mut();
    let to = from + growth;
    let mut batch = *BatchHeader::over(body)?;
    batch.set_batch_length(to as u64);
    batch.set_batch_checksum(0);
    *body.first_chunk_mut()? = batch.to_bytes();
    let mut encryptor = InPlaceEncryptor { body, from, to };
    for fields in lengths.into_iter().rev() {
        encryptor.message(cipher, fields)?;
    }
    Some(request)
}

/// Encrypts a batch within its own buffer. It works from the last message to the first, so that a
/// growing message overwrites only bytes that have already been moved.
struct InPlaceEncryptor<'a> {
    body: &'a mut [u8],
    /// The end of the messages that are not yet encrypted.
    from: usize,
    /// The start of the encrypted messages.
    to: usize,
}

impl InPlaceEncryptor<'_> {
    /// Encrypts the last plaintext message, given the lengths of its payload and user headers.
    fn message(&mut self, cipher: &dyn Cipher, (payload, headers): (usize, usize)) -> Option<()> {
        let end = self.to;
        let headers = match headers {
            0 => 0,
            len => self.field(cipher, len)?,
        };
        let payload = self.field(cipher, payload)?;
        self.move_bytes(FRAME_HEADER_SIZE);
        finish_frame(&mut self.body[self.to..end], payload, headers).map(drop)
    }

    /// Encrypts the last `len` plaintext bytes, and returns their encrypted length.
    fn field(&mut self, cipher: &dyn Cipher, len: usize) -> Option<usize> {
        self.to -= TAG_BYTES;
        self.move_bytes(len);
        self.to -= NONCE_BYTES;
        let (nonce, rest) = self.body[self.to..].split_first_chunk_mut()?;
        let (text, rest) = rest.split_at_mut(len);
        (*nonce, *rest.first_chunk_mut()?) = cipher.encrypt(text)?;
        Some(len + GROWTH)
    }

    /// Moves the last `len` plaintext bytes to just before the encrypted part.
    fn move_bytes(&mut self, len: usize) {
        (self.from, self.to) = (self.from - len, self.to - len);
        self.body.copy_within(self.from..self.from + len, self.to);
    }
}

/// Decrypts one stored batch with `cipher` or one of its previous keys.
///
/// # Errors
///
/// Returns the offset of the first message that does not decrypt.
pub fn decrypt_batch(cipher: &dyn Cipher, batch: &[u8]) -> Result<BodyPart, u64> {
    decrypt_batches(cipher, &[BodyPart::Bytes(batch.into())])
}

/// Decrypts the batches of a poll reply, whose body is a list of `BodyPart`s, into one buffer. The
/// error is the offset of the first message that does not decrypt.
pub(crate) fn decrypt_batches(cipher: &dyn Cipher, batches: &[BodyPart]) -> Result<BodyPart, u64> {
    let mut buffer = cipher.buffer(batches.iter().map(|part| part.as_bytes().len()).sum());
    let mut parts = batches.iter().map(BodyPart::as_bytes);
    let mut at = 0;
    let mut key = cipher;
    while let Some(part) = parts.next() {
        let mut header = *BatchHeader::over(part).ok_or(0_u64)?;
        // A sliced batch arrives as two parts: its rewritten header, then its messages.
        let stored = match &part[BATCH_HEADER..] {
            [] => parts.next().unwrap_or_default(),
            stored => stored,
        };
        let (head, out) = buffer.as_mut_bytes()[at..].split_at_mut(BATCH_HEADER);
        // All messages of a batch have the same key. It is nearly always the key of the previous
        // batch, so that one is tried first.
        let decrypted = decrypt_frames(key, stored, out).or_else(|rest| {
            let written;
            (key, written) = all_keys(cipher)
                .find_map(|other| Some((other, decrypt_frames(other, stored, out).ok()?)))
                .ok_or(rest)?;
            Ok(written)
        });
        let written = decrypted.map_err(|rest: &[u8]| {
            // A message stores its offset as a delta from the batch's base offset.
            let delta = rest.get(OFFSET_DELTA_AT..).and_then(<[u8]>::first_chunk);
            let delta = delta.map_or(0, |it| u32::from_le_bytes(*it));
            header.base_offset().saturating_add(delta.into())
        })?;
        header.set_batch_length((BATCH_HEADER + written) as u64);
        let checksums = frames(&out[..written]).map(|it| checksum_of(it.header));
        header.set_batch_checksum(header.checksum_over(checksums));
        head.copy_from_slice(&header.to_bytes());
        at += BATCH_HEADER + written;
    }
    buffer.truncate(at);
    Ok(BodyPart::Read(buffer.freeze()))
}

fn checksum_of(header: &[u8; FRAME_HEADER_SIZE]) -> u64 {
    u64::from_le_bytes(std::array::from_fn(|at| header[at]))
}

/// Decrypts `frames` into `out`, and returns the number of bytes written. The error is the rest of
/// the input, starting at the message that failed.
fn decrypt_frames<'a>(
    cipher: &dyn Cipher,
    mut frames: &'a [u8],
    out: &mut [u8],
) -> Result<usize, &'a [u8]> {
    let mut written = 0;
    while !frames.is_empty() {
        let rest = frames;
        let frame = Frame::take(&mut frames).ok_or(rest)?;
        written += decrypt_frame(cipher, &frame, &mut out[written..]).ok_or(rest)?;
    }
    Ok(written)
}

fn decrypt_frame(cipher: &dyn Cipher, frame: &Frame<'_>, out: &mut [u8]) -> Option<usize> {
    let (header, fields) = out.split_first_chunk_mut::<FRAME_HEADER_SIZE>()?;
    *header = *frame.header;
    let payload = decrypt_field(cipher, frame.payload, fields)?;
    let user_headers = match frame.user_headers {
        [] => 0,
        block => decrypt_field(cipher, block, &mut fields[payload..])?,
    };
    finish_frame(out, payload, user_headers)
}

/// Writes the new field lengths and the checksum into the message at the start of `out`. Returns
/// the size of the message.
fn finish_frame(out: &mut [u8], payload: usize, user_headers: usize) -> Option<usize> {
    for (at, length) in [
        (PAYLOAD_LENGTH_AT, payload),
        (USER_HEADERS_LENGTH_AT, user_headers),
    ] {
        out[at..at + 4].copy_from_slice(&u32::try_from(length).ok()?.to_le_bytes());
    }
    let end = FRAME_HEADER_SIZE + payload + user_headers;
    let checksum = xxh3(&out[CHECKSUM_BYTES..end]);
    out[..CHECKSUM_BYTES].copy_from_slice(&checksum.to_le_bytes());
    Some(end)
}

fn decrypt_field(cipher: &dyn Cipher, stored: &[u8], out: &mut [u8]) -> Option<usize> {
    let (nonce, rest) = stored.split_first_chunk()?;
    let (encrypted, tag) = rest.split_last_chunk()?;
    let text = out.get_mut(..encrypted.len())?;
    text.copy_from_slice(encrypted);
    cipher.decrypt(nonce, text, tag).then_some(text.len())
}

/// Returns the byte at which the first message of a batch ends, given the start of the batch.
/// Returns `None` if the message would not fit into the batch.
pub fn first_message_end(head: &[u8; HEAD_BYTES]) -> Option<usize> {
    let header = head.last_chunk()?;
    let end = HEAD_BYTES
        .checked_add(length(header, PAYLOAD_LENGTH_AT))?
        .checked_add(length(header, USER_HEADERS_LENGTH_AT))?;
    (end as u64 <= BatchHeader::over(head)?.batch_length()).then_some(end)
}

/// Whether the current key of `cipher` decrypts the first message of a stored batch. Previous keys
/// are not tried. Returns `None` for a gap batch or a damaged message, which say nothing about a
/// key.
pub fn decrypts_first(cipher: &dyn Cipher, batch: &[u8]) -> Option<bool> {
    let end = first_message_end(batch.first_chunk()?)?;
    let bytes = batch.get(BATCH_HEADER..end)?;
    let frame = frames(bytes).next()?;
    let is_intact = checksum_of(frame.header) == xxh3(&bytes[CHECKSUM_BYTES..]);
    (is_intact && !gap::is_gap(batch))
        .then(|| decrypt_field(cipher, frame.payload, &mut vec![0; bytes.len()]).is_some())
}
