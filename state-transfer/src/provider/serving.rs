//! Chunks: what a peer asks for, and what it will ask for next.
//!
//! A receiver pulls an artifact in lockstep, so its next request is known. While one chunk is in
//! transit, the provider reads ahead: a block of several chunks at once, because large reads are
//! faster, and one block ahead of the one that is being sent. A failed read-ahead is ignored, and
//! the chunk is read again when it is requested. All offers share one limit on what is read ahead.

use biplane_wire::{Message, ReplicaId, RequestStateChunkHeader};

use super::offer::{ChunkLocation, ChunkPlan, Piece, Ticket};
use super::span::Sent;
use super::{ProvideOutput, Provider, ProviderView, Purpose, ReadError};
use crate::limits::CHUNK_PIECES_MAX;

impl Provider {
    /// RequestStateChunk.
    pub fn on_chunk_request(
        &mut self,
        from: ReplicaId,
        request: &RequestStateChunkHeader,
        view: ProviderView,
        out: &mut Vec<ProvideOutput>,
    ) {
        if from == self.config.replica || from.0 >= self.config.replica_count {
            return;
        }
        let ticket = Ticket {
            group: request.group(),
            replica: from,
            nonce: request.nonce(),
        };
        let artifact = request.artifact();
        let offset = request.offset();
        let most = self.config.limits.chunk_bytes;
        let has_capacity = self.admits(ticket.group);
        let chunk_ticks = self.delays.chunk;
        let now = self.ticks;
        let served = self.offers.values().filter(|offer| offer.is_served());
        // An offer reads up to two chunks ahead.
        let pieces_in_memory = self.read_ahead_max / 2 / most.max(1) as usize;
        let pieces_max = pieces_in_memory.min(CHUNK_PIECES_MAX as usize) / served.count().max(1);
        let Some(offer) = self.offer_of(&ticket) else {
            return self.send_refusal(&ticket, true, view, out);
        };
        if !offer.pulled.has_begun() && !has_capacity {
            // Others began to pull since it was made.
            self.offers.remove(&(ticket.group, from));
            return self.send_refusal(&ticket, true, view, out);
        }
        let sent = offer.pulled.record_request(artifact);
        match offer.plan(artifact, offset, request.length(), most) {
            ChunkPlan::Outside => {}
            ChunkPlan::Bytes(bytes) => {
                let len = bytes.len() as u64;
                let bytes = bytes.to_vec();
                offer.mark_served(artifact, offset, len);
                let chunk = self.chunk(&ticket, artifact, offset, &[&bytes]);
                out.push(ProvideOutput::Send {
                    to: from,
                    message: chunk,
                });
            }
            ChunkPlan::Read { len, .. } => {
                let pieces_max = pieces_max.min((request.length() / most.max(1)) as usize);
                offer.span.adapt(sent, now, chunk_ticks, pieces_max);
                offer.idle = 0;
                let place = ChunkLocation {
                    artifact,
                    offset,
                    len,
                };
                self.serve_piece(&ticket, place, request.length(), out);
            }
        }
    }

    /// Sends a stored chunk, now or when it is read, and reads the next one.
    fn serve_piece(
        &mut self,
        ticket: &Ticket,
        place: ChunkLocation,
        want: u32,
        out: &mut Vec<ProvideOutput>,
    ) {
        let most = self.config.limits.chunk_bytes;
        let per_block = self.config.limits.chunks_per_block();
        let Some(offer) = self.offer_of(ticket) else {
            return;
        };
        let ahead = offer.span.ahead().max(2 * per_block);
        let chain = offer.chain(place, want, most, ahead);
        offer.pieces.retain(|piece| match piece.place.artifact {
            artifact if artifact == place.artifact => chain.contains(&piece.place),
            artifact => offer.pulled.expects(artifact),
        });
        let ready = offer.take_ready(&chain);
        // A request repeated while its bytes are being read is answered by that read.
        for piece in &mut offer.pieces {
            piece.wanted |= piece.place == place;
        }
        let sent = ready.len();
        self.send_pieces(ticket, place, ready, out);
        let missing = self.missing(ticket, &chain[sent..]);
        // Behind the last piece there is nothing more to wait for.
        let is_end = chain.len() < ahead;
        for (index, run) in missing.iter().enumerate() {
            for block in run.chunks(per_block) {
                let is_open = index + 1 == missing.len() && !is_end && run.ends_with(block);
                if block[0] != place && !self.may_read_ahead(block) {
                    return;
                }
                if block.len() == per_block || !is_open || block[0] == place {
                    self.read_block(ticket, place, block, want, out);
                }
            }
        }
    }

    fn may_read_ahead(&self, block: &[ChunkLocation]) -> bool {
        let kept = self.offers.values().flat_map(|offer| &offer.pieces);
        let places = kept.map(|piece| &piece.place).chain(block);
        places.map(|place| place.len as usize).sum::<usize>() <= self.read_ahead_max
    }

    /// Pieces that are neither there nor being read, grouped where they follow each other within an
    /// artifact.
    fn missing(&mut self, ticket: &Ticket, chain: &[ChunkLocation]) -> Vec<Vec<ChunkLocation>> {
        let Some(offer) = self.offer_of(ticket) else {
            return Vec::new();
        };
        let mut runs: Vec<Vec<ChunkLocation>> = Vec::new();
        let mut last: Option<ChunkLocation> = None;
        for place in chain {
            if offer.pieces.iter().any(|piece| piece.place == *place) {
                last = None;
                continue;
            }
            match runs.last_mut() {
                Some(run) if last.is_some_and(|last| last.artifact == place.artifact) => {
                    run.push(*place);
                }
                _ => runs.push(vec![*place]),
            }
            last = Some(*place);
        }
        runs
    }

    /// Reads pieces that follow each other; `wanted` is the one that was asked for.
    fn read_block(
        &mut self,
        ticket: &Ticket,
        wanted: ChunkLocation,
        block: &[ChunkLocation],
        want: u32,
        out: &mut Vec<ProvideOutput>,
    ) {
        let (Some(offer), Some(&first)) = (self.offer_of(ticket), block.first()) else {
            return;
        };
        let plan = offer.plan(first.artifact, first.offset, first.len, first.len);
        let ChunkPlan::Read { kind, frontier, .. } = plan else {
            return;
        };
        offer.pieces.extend(block.iter().map(|place| Piece {
            place: *place,
            wanted: *place == wanted,
            chunk: None,
        }));
        let len = block.iter().map(|place| place.len).sum();
        let ticket = *ticket;
        let purpose = Purpose::Chunks {
            first,
            want,
            ticket,
        };
        let key = (ticket.group, kind, frontier);
        self.read(key, first.offset, len, purpose, out);
    }

    /// The bytes of pieces that follow each other came from storage, or did not.
    pub(super) fn on_block(
        &mut self,
        ticket: &Ticket,
        (first, want, len): (ChunkLocation, u32, u32),
        result: Result<&[u8], ReadError>,
        out: &mut Vec<ProvideOutput>,
    ) {
        let limits = self.config.limits;
        let Some(offer) = self.offer_of(ticket) else {
            return;
        };
        let end = first.offset.saturating_add(u64::from(len));
        let is_inside =
            |place: &ChunkLocation| place.artifact == first.artifact && place.offset < end;
        let places = offer.chain(first, want, limits.chunk_bytes, limits.chunks_per_block());
        let mut rest = result;
        for place in places.into_iter().take_while(is_inside) {
            let split = rest.and_then(|bytes| {
                let split = bytes.split_at_checked(place.len as usize);
                split.ok_or(ReadError::Changed)
            });
            rest = split.map(|(_, rest)| rest);
            self.on_piece(ticket, place, split.map(|(piece, _)| piece), out);
        }
    }

    fn on_piece(
        &mut self,
        ticket: &Ticket,
        place: ChunkLocation,
        result: Result<&[u8], ReadError>,
        out: &mut Vec<ProvideOutput>,
    ) {
        let Some(offer) = self.offer_of(ticket) else {
            return;
        };
        let waiting = |piece: &Piece| piece.place == place && piece.chunk.is_none();
        let Some(at) = offer.pieces.iter().position(waiting) else {
            return;
        };
        let wanted = offer.pieces[at].wanted;
        match result {
            Ok(bytes) => {
                let chunk = self.chunk(ticket, place.artifact, place.offset, &[bytes]);
                let Some(offer) = self.offer_of(ticket) else {
                    return;
                };
                if wanted {
                    offer.pieces.swap_remove(at);
                    self.send_pieces(ticket, place, vec![chunk], out);
                } else {
                    offer.pieces[at].chunk = Some(chunk);
                }
            }
            Err(_) if !wanted => {
                offer.pieces.swap_remove(at);
            }
            Err(error) => {
                let view = offer.view;
                self.offers.remove(&(ticket.group, ticket.replica));
                self.hashes.forget_group(ticket.group);
                self.send_refusal(ticket, error == ReadError::Changed, view, out);
            }
        }
    }

    /// Sends pieces that follow each other from `first` on, as one chunk.
    fn send_pieces(
        &mut self,
        ticket: &Ticket,
        first: ChunkLocation,
        pieces: Vec<Message>,
        out: &mut Vec<ProvideOutput>,
    ) {
        let chunk = match pieces.as_slice() {
            [] => return,
            [piece] => piece.clone(),
            _ => {
                let bodies: Vec<&[u8]> = pieces.iter().map(Message::body).collect();
                self.chunk(ticket, first.artifact, first.offset, &bodies)
            }
        };
        let sent = Sent {
            pieces: pieces.len(),
            at_tick: self.ticks,
        };
        if let Some(offer) = self.offer_of(ticket) {
            offer.mark_served(first.artifact, first.offset, chunk.body().len() as u64);
            if sent.pieces == offer.span.pieces() {
                offer.pulled.record_sent(first.artifact, sent);
            }
        }
        out.push(ProvideOutput::Send {
            to: ticket.replica,
            message: chunk,
        });
    }
}
