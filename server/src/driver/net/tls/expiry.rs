//! When a chain of certificates expires: with its leaf, or with an intermediate or root above it.

use std::fmt;

use futures_rustls::pki_types::{CertificateDer, UnixTime};
use yasna::{ASN1Result, BERReader};

use super::provider;

/// Issuers that are followed above a leaf. It also ends a circle of cross-signed authorities.
const DEPTH_MAX: usize = 7;

/// Which certificate of a chain expires first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Leaf,
    Intermediate,
    Root,
}

/// The end of a chain's validity. It displays as the complaint for when that time has passed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Expiry {
    /// Seconds since the epoch.
    pub(super) at: i64,
    role: Role,
    /// The seconds for which the certificate that expires first was issued.
    pub(super) lifetime: i64,
}

impl Expiry {
    /// Follows the longest-lived path from the leaf through `chain` and `authorities`, so an
    /// unrelated or superseded certificate in a file does not count.
    pub(super) fn of(
        chain: &[CertificateDer<'_>],
        authorities: &[CertificateDer<'_>],
    ) -> Option<Self> {
        let leaf = Fields::of(chain.first()?)?;
        let mut pool: Vec<_> = chain.iter().filter_map(Fields::of).collect();
        pool.extend(authorities.iter().filter_map(Fields::of));
        Some(leaf.expiry(&pool, 0))
    }

    pub(super) fn has_passed(&self) -> bool {
        self.at < now()
    }
}

impl fmt::Display for Expiry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.role {
            Role::Leaf => "the certificate has expired",
            Role::Intermediate => "an intermediate certificate of the chain has expired",
            Role::Root => "the root certificate of the chain has expired",
        })
    }
}

pub(super) fn now() -> i64 {
    UnixTime::now().as_secs().cast_signed()
}

/// The parts of a certificate (RFC 5280, 4.1) that rustls does not expose.
pub(super) struct Fields {
    pub(super) not_before: i64,
    pub(super) not_after: i64,
    issuer: Vec<u8>,
    subject: Vec<u8>,
    key: Bits,
    signed: Vec<u8>,
    signature: Bits,
}

/// A public key or a signature.
struct Bits {
    algorithm: Vec<u8>,
    value: Vec<u8>,
}

impl Bits {
    fn of(fields: &[Vec<u8>]) -> Option<Self> {
        let [algorithm, bits] = fields else {
            return None;
        };
        Some(Self {
            algorithm: sequence(algorithm)?.concat(),
            value: yasna::parse_der(bits, |reader| reader.read_bitvec_bytes())
                .ok()?
                .0,
        })
    }
}

fn sequence(der: &[u8]) -> Option<Vec<Vec<u8>>> {
    yasna::parse_der(der, |reader| {
        reader.collect_sequence_of(|field| field.read_der())
    })
    .ok()
}

fn time(reader: BERReader<'_, '_>) -> ASN1Result<i64> {
    Ok(match reader.lookahead_tag()? {
        yasna::tags::TAG_UTCTIME => reader.read_utctime()?.datetime().unix_timestamp(),
        _ => reader.read_generalized_time()?.datetime().unix_timestamp(),
    })
}

impl Fields {
    pub(super) fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        const VERSION_TAG: u8 = 0xa0;
        let outer = sequence(certificate)?;
        let (signed, signature) = outer.split_first()?;
        let fields = sequence(signed)?;
        // A root may be of version 1, which has no such field.
        let start = usize::from(fields.first()?.starts_with(&[VERSION_TAG]));
        let [_serial, _algorithm, issuer, period, subject, key, ..] = &fields[start..] else {
            return None;
        };
        let times = yasna::parse_der(period, |reader| reader.collect_sequence_of(time)).ok()?;
        Some(Self {
            not_before: *times.first()?,
            not_after: *times.get(1)?,
            issuer: issuer.clone(),
            subject: subject.clone(),
            key: Bits::of(&sequence(key)?)?,
            signed: signed.clone(),
            signature: Bits::of(signature)?,
        })
    }

    /// A new authority often has the name of the old one, so the signature decides. The name is
    /// enough where the provider lacks the algorithm.
    fn is_issued_by(&self, other: &Self) -> bool {
        if self.issuer != other.subject {
            return false;
        }
        let mut schemes = provider().signature_verification_algorithms.all.to_vec();
        schemes.retain(|scheme| *scheme.signature_alg_id() == *self.signature.algorithm);
        schemes.is_empty()
            || schemes.iter().any(|scheme| {
                scheme
                    .verify_signature(&other.key.value, &self.signed, &self.signature.value)
                    .is_ok()
            })
    }

    fn expiry(&self, pool: &[Self], depth: usize) -> Expiry {
        let is_root = self.is_issued_by(self);
        let role = match depth {
            0 => Role::Leaf,
            _ if is_root => Role::Root,
            _ => Role::Intermediate,
        };
        let own = Expiry {
            at: self.not_after,
            role,
            lifetime: self.not_after - self.not_before,
        };
        if is_root || depth == DEPTH_MAX {
            return own;
        }
        let issuers = pool.iter().filter(|other| self.is_issued_by(other));
        let above = issuers.map(|issuer| issuer.expiry(pool, depth + 1)).max();
        above.map_or(own, |above| own.min(above))
    }
}
