//! A host on the command line of `biplane init`.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::config::is_host_name;

const NAME_RULE: &str = "it is no IP address or host name. A name has ASCII letters, digits and \
                         inner hyphens between its dots, and no underscore";

/// An IP address or a host name, in its canonical form. It is safe as the name of a folder.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Host(String);

impl Host {
    /// For an address of this program, which may be a wildcard.
    pub(super) fn unchecked(address: &'static str) -> Self {
        Self(address.to_owned())
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }

    /// A name may have addresses of either kind, whatever it resolves to here and now.
    pub(super) fn may_have_ipv6(&self) -> bool {
        self.0.parse::<Ipv4Addr>().is_err()
    }

    fn is_ipv6(&self) -> bool {
        self.0.parse::<Ipv6Addr>().is_ok()
    }

    pub(super) fn with_port(&self, port: u16) -> String {
        if self.is_ipv6() {
            format!("[{self}]:{port}")
        } else {
            format!("{self}:{port}")
        }
    }
}

impl FromStr for Host {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.to_ascii_lowercase();
        match text.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(ip) if ip.is_unspecified() => Err("other hosts cannot dial a wildcard".to_owned()),
            Ok(ip) => Ok(Self(ip.to_canonical().to_string())),
            Err(_) if ["ca", "client"].contains(&text.as_str()) => {
                Err("another folder has this name; write the host's full name".to_owned())
            }
            Err(_) if is_host_name(&text) => Ok(Self(text)),
            Err(_) if text.contains('*') => Err("write each name, without a wildcard".to_owned()),
            Err(_) if text.contains([':', '/']) => {
                Err("write one IP address or host name, without a scheme, port or path".to_owned())
            }
            Err(_) => Err(NAME_RULE.to_owned()),
        }
    }
}

impl TryFrom<String> for Host {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
