//! XXH3 with AVX-512, for inputs above 240 bytes. No crate chooses it at run time.
//!
//! One register holds the eight accumulators, and takes one stripe of 64 bytes in each step.

use std::arch::x86_64::__m512i;
use std::sync::LazyLock;

use pulp::cast;
use pulp::x86::V4;

const SECRET: [u8; 192] = xxhash_rust::const_xxh3::const_custom_default_secret(0);
const STRIPE: usize = 64;
/// The accumulators are scrambled after this many bytes.
const BLOCK: usize = 16 * STRIPE;
/// Places in the secret.
const SCRAMBLE_AT: usize = 128;
const LAST_STRIPE_AT: usize = 121;
const MERGE_AT: usize = 11;

const PRIME32_1: u64 = 0x9e37_79b1;
const PRIME64_1: u64 = 0x9e37_79b1_85eb_ca87;
const AVALANCHE: u64 = 0x1656_6791_9e37_79f9;
const START: [u64; 8] = [
    0xc2b2_ae3d,
    PRIME64_1,
    0xc2b2_ae3d_27d4_eb4f,
    0x1656_67b1_9e37_79f9,
    0x85eb_ca77_c2b2_ae63,
    0x85eb_ca77,
    0x27d4_eb2f_1656_67c5,
    PRIME32_1,
];

/// Processors without VBMI2 lower their clock for wide registers, which slows all other work.
static CPU: LazyLock<Option<V4>> =
    LazyLock::new(|| V4::try_new().filter(|_| is_x86_feature_detected!("avx512vbmi2")));

/// `None` on a processor that does not gain by it.
pub(super) fn xxh3(bytes: &[u8]) -> Option<u64> {
    let cpu = (*CPU)?;
    Some(cpu.vectorize(
        #[inline(always)]
        || merge(accumulate(cpu, bytes), bytes.len()),
    ))
}

// Only what is inlined into `vectorize` is compiled for AVX-512.
#[inline(always)]
fn accumulate(cpu: V4, bytes: &[u8]) -> [u64; 8] {
    // The last byte always belongs to the last stripe, which may overlap the one before.
    let (blocks, rest) = bytes[..bytes.len() - 1].as_chunks::<BLOCK>();
    let mut sums = cast(START);
    for block in blocks {
        sums = scramble(cpu, add_stripes(cpu, sums, block));
    }
    sums = add_stripes(cpu, sums, rest);
    let last = load(bytes, bytes.len() - STRIPE);
    cast(add(cpu, sums, last, load(&SECRET, LAST_STRIPE_AT)))
}

#[inline(always)]
fn load(bytes: &[u8], at: usize) -> __m512i {
    cast(*bytes[at..].first_chunk::<STRIPE>().expect("a whole stripe"))
}

#[inline(always)]
fn add_stripes(cpu: V4, mut sums: __m512i, bytes: &[u8]) -> __m512i {
    for (index, stripe) in bytes.as_chunks::<STRIPE>().0.iter().enumerate() {
        sums = add(cpu, sums, cast(*stripe), load(&SECRET, 8 * index));
    }
    sums
}

/// Each accumulator takes its neighbour's word, and the product of the halves of its own keyed one.
#[inline(always)]
fn add(cpu: V4, sums: __m512i, stripe: __m512i, key: __m512i) -> __m512i {
    let avx = cpu.avx512f;
    let keyed = avx._mm512_xor_si512(stripe, key);
    let product = avx._mm512_mul_epu32(keyed, avx._mm512_srli_epi64::<32>(keyed));
    let neighbours = avx._mm512_shuffle_epi32::<0b0100_1110>(stripe);
    avx._mm512_add_epi64(sums, avx._mm512_add_epi64(product, neighbours))
}

#[inline(always)]
fn scramble(cpu: V4, sums: __m512i) -> __m512i {
    let avx = cpu.avx512f;
    let mixed = avx._mm512_xor_si512(sums, avx._mm512_srli_epi64::<47>(sums));
    let keyed = avx._mm512_xor_si512(mixed, load(&SECRET, SCRAMBLE_AT));
    cpu.avx512dq._mm512_mullo_epi64(keyed, cast([PRIME32_1; 8]))
}

#[inline(always)]
fn merge(sums: [u64; 8], len: usize) -> u64 {
    let keys: [u64; 8] = cast(load(&SECRET, MERGE_AT));
    let mut hash = (len as u64).wrapping_mul(PRIME64_1);
    for at in [0, 2, 4, 6] {
        let product = u128::from(sums[at] ^ keys[at]) * u128::from(sums[at + 1] ^ keys[at + 1]);
        hash = hash.wrapping_add(product as u64 ^ (product >> 64) as u64);
    }
    hash = (hash ^ hash >> 37).wrapping_mul(AVALANCHE);
    hash ^ hash >> 32
}
