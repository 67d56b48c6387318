//! A JSON Web Key Set (RFC 7517), and the signatures that its keys verify (RFC 7518).

use base64ct::{Base64UrlUnpadded, Encoding as _};
use ring::signature::{self as ring_signature, RsaPublicKeyComponents, UnparsedPublicKey};
use serde::Deserialize;
use serde_json::Value;

/// Usable keys of one set; the rest are skipped.
const KEYS_MAX: usize = 256;

/// HMAC and `none` are absent on purpose: with a public key as the secret, anyone could sign.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub(super) enum Algorithm {
    Rs256,
    Rs384,
    Rs512,
    Ps256,
    Ps384,
    Ps512,
    Es256,
    Es384,
}

/// A key as published.
#[derive(Deserialize)]
struct Jwk {
    kid: String,
    alg: Option<Algorithm>,
    #[serde(rename = "use")]
    purpose: Option<String>,
    #[serde(flatten)]
    numbers: Numbers,
}

#[derive(Deserialize)]
#[serde(tag = "kty")]
enum Numbers {
    #[serde(rename = "RSA")]
    Rsa { n: String, e: String },
    #[serde(rename = "EC")]
    Ec { crv: String, x: String, y: String },
}

#[derive(Debug)]
struct Key {
    id: String,
    /// The only algorithm that the issuer allows for it.
    algorithm: Option<Algorithm>,
    material: Material,
}

#[derive(Debug)]
enum Material {
    Rsa(RsaPublicKeyComponents<Vec<u8>>),
    /// An uncompressed point.
    P256(Vec<u8>),
    P384(Vec<u8>),
}

/// The usable keys of an issuer.
#[derive(Debug)]
pub(super) struct KeySet(Vec<Key>);

impl KeySet {
    /// Skips keys that are malformed, of another type or curve, or not for signatures. `None` for
    /// a text that is no key set.
    pub(super) fn parse(json: &[u8]) -> Option<Self> {
        let set: Value = serde_json::from_str(&encoding_rs::UTF_8.decode(json).0).ok()?;
        let keys = set.get("keys")?.as_array()?.iter().filter_map(Key::parse);
        Some(Self(keys.take(KEYS_MAX).collect()))
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn contains(&self, id: &str) -> bool {
        self.0.iter().any(|key| key.id == id)
    }

    /// Keys of different types may share an id.
    pub(super) fn verify(
        &self,
        id: &str,
        algorithm: Algorithm,
        message: &[u8],
        signature: &[u8],
    ) -> bool {
        let mut keys = self.0.iter().filter(|key| key.id == id);
        keys.any(|key| key.verify(algorithm, message, signature))
    }
}

impl Key {
    fn parse(json: &Value) -> Option<Self> {
        let jwk = Jwk::deserialize(json).ok()?;
        if jwk.purpose.is_some_and(|purpose| purpose != "sig") {
            return None;
        }
        let material = match jwk.numbers {
            Numbers::Rsa { n, e } => Material::Rsa(RsaPublicKeyComponents {
                n: number(&n)?,
                e: number(&e)?,
            }),
            Numbers::Ec { crv, x, y } => match crv.as_str() {
                "P-256" => Material::P256(point(&x, &y, 32)?),
                "P-384" => Material::P384(point(&x, &y, 48)?),
                _ => return None,
            },
        };
        Some(Self {
            id: jwk.kid,
            algorithm: jwk.alg,
            material,
        })
    }

    fn verify(&self, algorithm: Algorithm, message: &[u8], signature: &[u8]) -> bool {
        use Algorithm as A;
        use ring_signature as s;
        if self.algorithm.is_some_and(|only| only != algorithm) {
            return false;
        }
        let rsa = |key: &RsaPublicKeyComponents<Vec<u8>>, parameters: &s::RsaParameters| {
            key.verify(parameters, message, signature).is_ok()
        };
        let ec = |point: &[u8], curve: &'static s::EcdsaVerificationAlgorithm| {
            let key = UnparsedPublicKey::new(curve, point);
            key.verify(message, signature).is_ok()
        };
        match (&self.material, algorithm) {
            (Material::Rsa(key), A::Rs256) => rsa(key, &s::RSA_PKCS1_2048_8192_SHA256),
            (Material::Rsa(key), A::Rs384) => rsa(key, &s::RSA_PKCS1_2048_8192_SHA384),
            (Material::Rsa(key), A::Rs512) => rsa(key, &s::RSA_PKCS1_2048_8192_SHA512),
            (Material::Rsa(key), A::Ps256) => rsa(key, &s::RSA_PSS_2048_8192_SHA256),
            (Material::Rsa(key), A::Ps384) => rsa(key, &s::RSA_PSS_2048_8192_SHA384),
            (Material::Rsa(key), A::Ps512) => rsa(key, &s::RSA_PSS_2048_8192_SHA512),
            (Material::P256(point), A::Es256) => ec(point, &s::ECDSA_P256_SHA256_FIXED),
            (Material::P384(point), A::Es384) => ec(point, &s::ECDSA_P384_SHA384_FIXED),
            _ => false,
        }
    }
}

/// A big-endian number without leading zeros. Some issuers add a sign byte, or base64 padding.
fn number(text: &str) -> Option<Vec<u8>> {
    let bytes = Base64UrlUnpadded::decode_vec(text.trim_end_matches('=')).ok()?;
    Some(bytes.into_iter().skip_while(|byte| *byte == 0).collect())
}

/// The uncompressed form of SEC 1, with coordinates of `size` bytes.
fn point(x: &str, y: &str, size: usize) -> Option<Vec<u8>> {
    let mut point = vec![4];
    for coordinate in [number(x)?, number(y)?] {
        point.resize(point.len() + size.checked_sub(coordinate.len())?, 0);
        point.extend(coordinate);
    }
    Some(point)
}
