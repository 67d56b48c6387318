//! The `AWS_` variables: where the store is, and who asks it.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::time::Duration;

use futures_rustls::pki_types::CertificateDer;
use futures_rustls::pki_types::pem::PemObject as _;
use rusty_s3::{Credentials, UrlStyle};
use ureq::Agent;
use ureq::config::ConfigBuilder;
use ureq::http::Uri;
use ureq::typestate::AgentScope;

use crate::driver::net::{fetch, tls};
use crate::tools::files::At as _;
use crate::tools::store::{StoreError, TRANSFERS};

/// Beside the transfers, partitions are read and the lease is renewed.
const IDLE_CONNECTIONS_MAX: usize = 2 * TRANSFERS;
/// The host-local addresses of the credential agents of ECS and EKS. They are only permitted: no
/// request goes to one unless the environment names it.
const AGENT_ADDRESSES: [IpAddr; 3] = [
    IpAddr::V4(Ipv4Addr::new(169, 254, 170, 2)),
    IpAddr::V4(Ipv4Addr::new(169, 254, 170, 23)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x23)),
];

pub(super) struct Settings {
    region: String,
    /// The endpoint of a store other than Amazon's.
    endpoint: Option<String>,
    style: Option<UrlStyle>,
    pub(super) authorities: Authorities,
    pub(super) login: Login,
}

#[derive(Clone)]
pub(super) enum Login {
    Keys(Credentials),
    Temporary(Source),
}

/// Where temporary keys come from.
#[derive(Clone)]
pub(super) enum Source {
    WebIdentity(Role),
    Container(Container),
}

/// The endpoint that gives a container its keys.
#[derive(Clone)]
pub(super) struct Container {
    pub(super) url: String,
    /// The scheme, host and port. Messages leave out the rest, which may be secret.
    pub(super) origin: String,
    pub(super) token: Option<ContainerToken>,
}

#[derive(Clone)]
pub(super) enum ContainerToken {
    File(PathBuf),
    Text(String),
}

/// A role that the token in a file may assume.
#[derive(Clone)]
pub(super) struct Role {
    pub(super) endpoint: String,
    pub(super) arn: String,
    pub(super) session: String,
    pub(super) token_file: PathBuf,
}

impl Settings {
    /// An empty variable counts as not set.
    pub(super) fn read(lookup: impl Fn(&str) -> Option<String>) -> Result<Self, StoreError> {
        let variable = |name: &str| {
            let value = lookup(name)?.trim().to_owned();
            (!value.is_empty()).then_some(value)
        };
        let region = variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION"));
        let region = region.unwrap_or_else(|| "us-east-1".to_owned());
        if !region
            .chars()
            .all(|letter| letter.is_ascii_alphanumeric() || "-_".contains(letter))
        {
            return Err(wrong(format!("AWS_REGION {region:?} is not a region")));
        }
        let endpoint = |own: &str| {
            let mut names = [own, "AWS_ENDPOINT_URL"].into_iter();
            let found = names.find_map(|name| Some((name, variable(name)?)));
            found.map(|(name, url)| checked_url(name, url)).transpose()
        };
        let pair = |first: &str, second: &str| match (variable(first), variable(second)) {
            (Some(one), Some(other)) => Ok(Some((one, other))),
            (None, None) => Ok(None),
            _ => Err(wrong(format!("set both {first} and {second}, or neither"))),
        };
        let login = if let Some((key, secret)) = pair("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")?
        {
            Login::Keys(match variable("AWS_SESSION_TOKEN") {
                Some(token) => Credentials::new_with_token(key, secret, token),
                None => Credentials::new(key, secret),
            })
        } else if let Some((arn, file)) = pair("AWS_ROLE_ARN", "AWS_WEB_IDENTITY_TOKEN_FILE")? {
            Login::Temporary(Source::WebIdentity(Role {
                endpoint: endpoint("AWS_ENDPOINT_URL_STS")?.unwrap_or(amazon("sts", &region)),
                arn,
                session: variable("AWS_ROLE_SESSION_NAME").unwrap_or("biplane".to_owned()),
                token_file: file.into(),
            }))
        } else if let Some(url) = variable("AWS_CONTAINER_CREDENTIALS_FULL_URI") {
            let file = variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE");
            let text = variable("AWS_CONTAINER_AUTHORIZATION_TOKEN").map(ContainerToken::Text);
            Login::Temporary(Source::Container(Container {
                origin: container_origin(&url)?,
                url,
                token: file.map(|it| ContainerToken::File(it.into())).or(text),
            }))
        } else {
            return Err(wrong(
                "a bucket needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_ROLE_ARN and \
                 AWS_WEB_IDENTITY_TOKEN_FILE, or AWS_CONTAINER_CREDENTIALS_FULL_URI (EKS Pod \
                 Identity); profiles, instance roles and AWS_CONTAINER_CREDENTIALS_RELATIVE_URI \
                 (ECS) are not read",
            ));
        };
        let style = match variable("AWS_S3_ADDRESSING_STYLE").as_deref() {
            None | Some("auto") => None,
            Some("path") => Some(UrlStyle::Path),
            Some("virtual") => Some(UrlStyle::VirtualHost),
            Some(_) => return Err(wrong("AWS_S3_ADDRESSING_STYLE is auto, path or virtual")),
        };
        Ok(Self {
            endpoint: endpoint("AWS_ENDPOINT_URL_S3")?,
            region,
            style,
            authorities: Authorities::read(variable("AWS_CA_BUNDLE").map(PathBuf::from))?,
            login,
        })
    }

    pub(super) fn bucket(&self, name: &str) -> Result<rusty_s3::Bucket, StoreError> {
        // Amazon's certificate covers one label in front of its own name.
        let is_label = name
            .chars()
            .all(|letter| matches!(letter, 'a'..='z' | '0'..='9' | '-'));
        let style = self.style.unwrap_or(match self.endpoint {
            None if is_label => UrlStyle::VirtualHost,
            _ => UrlStyle::Path,
        });
        let endpoint = self
            .endpoint
            .clone()
            .unwrap_or_else(|| amazon("s3", &self.region));
        let unusable = |why: String| wrong(format!("bucket {name} at {endpoint}: {why}"));
        let url = endpoint.parse().map_err(|_| unusable("not a URL".into()))?;
        let bucket = rusty_s3::Bucket::new(url, style, name.to_owned(), self.region.clone());
        bucket.map_err(|error| unusable(error.to_string()))
    }
}

fn wrong(text: impl Into<String>) -> StoreError {
    StoreError::Setting(text.into())
}

fn amazon(service: &str, region: &str) -> String {
    let country = if region.starts_with("cn-") { ".cn" } else { "" };
    format!("https://{service}.{region}.amazonaws.com{country}")
}

/// The error leaves the value out, which may hold a password.
fn checked_url(variable: &str, url: String) -> Result<String, StoreError> {
    let is_web = |uri: Uri| matches!(uri.scheme_str(), Some("http" | "https"));
    if url.parse().is_ok_and(is_web) && !url.contains(['@', '?', '#']) {
        Ok(url)
    } else {
        Err(wrong(format!(
            "{variable} must have the form https://HOST[:PORT] or http://HOST[:PORT]"
        )))
    }
}

/// Checks the URL of a container's endpoint, and returns its scheme, host and port. Plain HTTP must
/// stay on this host, because the request carries a token and the answer carries keys.
fn container_origin(url: &str) -> Result<String, StoreError> {
    let uri: Uri = url.parse().unwrap_or_default();
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_local = host.eq_ignore_ascii_case("localhost")
        || host
            .parse()
            .is_ok_and(|ip: IpAddr| ip.is_loopback() || AGENT_ADDRESSES.contains(&ip));
    let authority = uri.authority().filter(|it| !it.as_str().contains('@'));
    match (uri.scheme_str(), authority) {
        (Some("https"), Some(authority)) if !host.is_empty() => Ok(format!("https://{authority}")),
        (Some("http"), Some(authority)) if is_local => Ok(format!("http://{authority}")),
        _ => Err(wrong(
            "AWS_CONTAINER_CREDENTIALS_FULL_URI must have the form https://HOST[:PORT]/PATH; \
             http:// is allowed only for loopback and for the agents of EKS and ECS",
        )),
    }
}

/// Those of `AWS_CA_BUNDLE`, in place of the system's.
pub(super) struct Authorities(Option<Vec<CertificateDer<'static>>>);

impl Authorities {
    fn read(bundle: Option<PathBuf>) -> Result<Self, StoreError> {
        let Some(path) = bundle else {
            return Ok(Self(None));
        };
        let pem = fs::read(&path).at(&path);
        let pem = pem.map_err(|error| wrong(format!("AWS_CA_BUNDLE: {error}")))?;
        let certificates: Vec<_> = CertificateDer::pem_slice_iter(&tls::pem::plain(&pem))
            .map_while(Result::ok)
            .collect();
        if certificates.is_empty() {
            let path = path.display();
            return Err(wrong(format!("AWS_CA_BUNDLE: {path} holds no certificate")));
        }
        Ok(Self(Some(certificates)))
    }

    /// A client for `url` that gives a request up when no byte has moved for `silence`. It follows
    /// no redirect, which would carry a signed request to another host.
    pub(super) fn agent(&self, url: &str, silence: Duration) -> Agent {
        self.finish(fetch::configuration(url), url, silence)
    }

    /// The same, whatever the proxy variables say.
    pub(super) fn agent_without_proxy(&self, url: &str, silence: Duration) -> Agent {
        self.finish(fetch::configuration(url).proxy(None), url, silence)
    }

    fn finish(&self, begun: ConfigBuilder<AgentScope>, url: &str, silence: Duration) -> Agent {
        let configuration = begun
            .timeout_resolve(Some(silence))
            .timeout_connect(Some(silence))
            .timeout_per_read(Some(silence))
            .timeout_per_write(Some(silence))
            .max_redirects(0)
            .max_idle_connections(IDLE_CONNECTIONS_MAX)
            .max_idle_connections_per_host(IDLE_CONNECTIONS_MAX);
        match &self.0 {
            Some(bundle) => fetch::trusting(bundle.clone(), configuration),
            None => fetch::trusting_the_system(url, configuration),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(variables: &str) -> Result<Settings, StoreError> {
        Settings::read(|name| {
            let mut pairs = variables.split(' ').filter_map(|pair| pair.split_once('='));
            Some(pairs.find(|pair| pair.0 == name)?.1.to_owned())
        })
    }

    /// Only computes addresses, and contacts none.
    #[test]
    fn the_variables_choose_the_address_of_a_bucket() {
        for (variables, bucket, expected) in [
            ("", "b", "https://b.s3.us-east-1.amazonaws.com/"),
            ("AWS_REGION=r", "a.b", "https://s3.r.amazonaws.com/a.b/"),
            (
                "AWS_DEFAULT_REGION=cn-r",
                "b",
                "https://b.s3.cn-r.amazonaws.com.cn/",
            ),
            (
                "AWS_ENDPOINT_URL=http://a.test:1",
                "b",
                "http://a.test:1/b/",
            ),
            (
                "AWS_ENDPOINT_URL_S3=https://a.test AWS_S3_ADDRESSING_STYLE=virtual",
                "b",
                "https://b.a.test/",
            ),
        ] {
            let settings = read(&format!(
                "AWS_ACCESS_KEY_ID=k AWS_SECRET_ACCESS_KEY=s {variables}"
            ));
            let bucket = settings.unwrap().bucket(bucket).unwrap();
            assert_eq!(bucket.base_url().as_str(), expected);
        }
    }

    /// Only parses, and contacts no host.
    #[test]
    fn plain_http_for_a_container_stays_on_its_host() {
        for origin in [
            "http://127.0.0.1:1",
            "http://127.1.2.3",
            "http://[::1]:1",
            "http://localhost:1",
            "http://169.254.170.2",
            "http://169.254.170.23",
            "http://[fd00:ec2::23]",
            "https://a.test:1",
        ] {
            let found = container_origin(&format!("{origin}/v1/credentials?id=secret"));
            assert_eq!(found.unwrap(), origin);
        }
        for url in [
            "http://a.test/secret",
            "http://192.0.2.1/secret",
            "http://169.254.170.24/secret",
            "http://[fd00:ec2::24]/secret",
            "http://127.0.0.1.a.test/secret",
            "http://localhost.a.test/secret",
            "http://127.0.0.1@a.test/secret",
            "https://user:secret@a.test/",
            "ftp://127.0.0.1/secret",
            "127.0.0.1:1",
            "/secret",
            "http:// secret",
        ] {
            let error = container_origin(url).expect_err(url).to_string();
            assert!(!error.contains("secret"), "{error}");
        }
    }

    /// Only parses, and contacts no host.
    #[test]
    fn keys_win_over_a_web_identity_and_that_over_a_container() {
        let sources = [
            "AWS_ACCESS_KEY_ID=k AWS_SECRET_ACCESS_KEY=s",
            "AWS_ROLE_ARN=r AWS_WEB_IDENTITY_TOKEN_FILE=f AWS_ENDPOINT_URL=http://127.0.0.1:1",
            "AWS_CONTAINER_CREDENTIALS_FULL_URI=http://127.0.0.1:1/",
            "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI=/a",
        ];
        let login = |first: usize| read(&sources[first..].join(" ")).map(|it| it.login);
        assert!(matches!(login(0), Ok(Login::Keys(_))));
        assert!(matches!(
            login(1),
            Ok(Login::Temporary(Source::WebIdentity(_)))
        ));
        assert!(matches!(
            login(2),
            Ok(Login::Temporary(Source::Container(_)))
        ));
        assert!(login(3).is_err_and(|it| it.to_string().contains("RELATIVE_URI (ECS) are not")));
    }
}
