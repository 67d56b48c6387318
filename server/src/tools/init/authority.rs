//! The CA of one cluster.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use futures_rustls::pki_types::CertificateDer;
use futures_rustls::pki_types::pem::PemObject as _;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};

use crate::driver::net::tls::generate_key;
use crate::driver::os::clock;
use crate::tools::connect::{Error, Outcome};
use crate::tools::files::At as _;

const DAY: Duration = Duration::from_secs(86_400);
const AUTHORITY_DAYS: u32 = 20 * 365;
/// Apple's systems refuse a server's certificate that is valid for longer.
pub(super) const APPLE_DAYS_MAX: u32 = 825;
/// Every certificate has these too, for a port-forward and for commands on the node's host.
const LOCAL_NAMES: [&str; 2] = ["localhost", "127.0.0.1"];

pub(super) struct Authority {
    key: KeyPair,
    certificate: String,
}

/// A node's certificate and key, in PEM format.
pub(super) struct Leaf {
    pub(super) certificate: String,
    pub(super) key: String,
}

fn failed(error: rcgen::Error) -> Error {
    format!("cannot make a certificate: {error}").into()
}

fn parameters(names: Vec<String>, common_name: &str, days: u32) -> Outcome<CertificateParams> {
    let mut parameters = CertificateParams::new(names).map_err(failed)?;
    let now = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_micros(clock::wall_micros());
    // The clock of a node or a client may be behind.
    parameters.not_before = now - DAY;
    parameters.not_after = now + DAY * days;
    parameters.distinguished_name = DistinguishedName::new();
    parameters
        .distinguished_name
        .push(DnType::CommonName, common_name);
    Ok(parameters)
}

/// The CA's name follows from its key, so a renewal need not parse its certificate.
fn authority_parameters(key: &KeyPair) -> Outcome<CertificateParams> {
    let digest = blake3::hash(key.public_key_raw()).to_hex();
    let name = format!("Biplane CA {}", &digest[..16]);
    let mut parameters = parameters(Vec::new(), &name, AUTHORITY_DAYS)?;
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    Ok(parameters)
}

impl Authority {
    pub(super) fn generate() -> Outcome<Self> {
        let key = generate_key().map_err(failed)?;
        let signed = authority_parameters(&key)?.self_signed(&key);
        let certificate = signed.map_err(failed)?.pem();
        Ok(Self { key, certificate })
    }

    pub(super) fn load(folder: &Path) -> Outcome<Self> {
        let read = |name| {
            let path = folder.join(name);
            std::fs::read_to_string(&path).at(&path)
        };
        let (key, certificate) = (read("ca.key")?, read("ca.pem")?);
        let der = CertificateDer::from_pem_slice(certificate.as_bytes()).ok();
        let is_pair = |key: &KeyPair| {
            let public = key.public_key_raw();
            der.is_some_and(|der| der.windows(public.len()).any(|it| it == public))
        };
        match KeyPair::from_pem(&key).ok().filter(is_pair) {
            Some(key) => Ok(Self { key, certificate }),
            None => Err(format!(
                "{}: ca.key and ca.pem are not the pair that `biplane init` has written",
                folder.display()
            )
            .into()),
        }
    }

    pub(super) fn pem(&self) -> &str {
        &self.certificate
    }

    pub(super) fn key_pem(&self) -> String {
        self.key.serialize_pem()
    }

    pub(super) fn issue(&self, names: impl Iterator<Item = String>, days: u32) -> Outcome<Leaf> {
        let names = BTreeSet::from_iter(names.chain(LOCAL_NAMES.map(String::from)));
        let mut leaf = parameters(Vec::from_iter(names), "Biplane node", days)?;
        if days <= APPLE_DAYS_MAX {
            // The limit includes the backdated day, and both ends of the period (RFC 5280).
            let limit = leaf.not_before + DAY * APPLE_DAYS_MAX - Duration::from_secs(1);
            leaf.not_after = leaf.not_after.min(limit);
        }
        leaf.is_ca = IsCa::ExplicitNoCa;
        leaf.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        leaf.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        leaf.use_authority_key_identifier_extension = true;
        let issuer = Issuer::new(authority_parameters(&self.key)?, &self.key);
        let key = generate_key().map_err(failed)?;
        Ok(Leaf {
            certificate: leaf.signed_by(&key, &issuer).map_err(failed)?.pem(),
            key: key.serialize_pem(),
        })
    }
}
