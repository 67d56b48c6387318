//! Cross-origin resource sharing (CORS) for browsers (chapter 08 section 8).

use super::answer::Answer;
use super::call::Head;
use crate::config::HttpCors;
use crate::driver::net::origins::{Origins, REFUSAL};

/// Refuses the request of a page that CORS would not stop.
pub(super) fn check_origin(origins: &Origins, head: &Head) -> Result<(), Answer> {
    match &head.origin {
        Some(origin) if origins.refuse(origin) => {
            Err(Answer::transport(403, "foreign_origin", REFUSAL))
        }
        _ => Ok(()),
    }
}

/// The answer to a preflight, which needs no token; `None` for any other request.
pub(super) fn preflight(policy: &HttpCors, origins: &Origins, head: &Head) -> Option<Answer> {
    if !policy.enabled || !head.preflight {
        return None;
    }
    let mut answer = mark(policy, origins, head, Answer::empty(200).without_view());
    answer = answer.with(
        "access-control-allow-methods",
        policy.allowed_methods.join(","),
    );
    answer = answer.with(
        "access-control-allow-headers",
        policy.allowed_headers.join(","),
    );
    if policy.allow_private_network && head.private_network {
        answer = answer.with("access-control-allow-private-network", "true");
    }
    Some(answer)
}

/// Adds what a browser needs to let its page see `answer`.
pub(super) fn mark(
    policy: &HttpCors,
    origins: &Origins,
    head: &Head,
    mut answer: Answer,
) -> Answer {
    if !policy.enabled {
        return answer;
    }
    let vary = "origin, access-control-request-method, access-control-request-headers";
    answer = answer.with("vary", vary);
    let origin = head.origin.as_ref();
    let allowed = match origin {
        _ if origins.allow_all() => Some("*"),
        Some(origin) if origins.allow(origin) => Some(origin.as_str()),
        _ => None,
    };
    if let Some(allowed) = allowed {
        answer = answer.with("access-control-allow-origin", allowed);
    }
    if policy.allow_credentials {
        answer = answer.with("access-control-allow-credentials", "true");
    }
    let exposed = policy.exposed_headers.join(",");
    if !exposed.is_empty() && !head.preflight {
        answer = answer.with("access-control-expose-headers", exposed);
    }
    answer
}

#[cfg(test)]
mod tests {
    use trillium_http::Method;

    use super::super::call::tests::head;
    use super::*;
    use crate::config::{Config, Identity};

    fn cors(keys: &str) -> (HttpCors, Origins) {
        let config = Config::parse(&format!("[http.cors]\n{keys}")).unwrap();
        let origins = Origins::of(&config, &Identity::new(&config, None).unwrap());
        (config.http.cors, origins)
    }

    fn header<'a>(answer: &'a Answer, name: &str) -> Option<&'a str> {
        let mut headers = answer.headers.iter();
        headers
            .find(|(known, _)| *known == name)
            .map(|(_, value)| value.as_str())
    }

    fn from(origin: &str, preflight: bool) -> Head {
        Head {
            origin: Some(origin.to_owned()),
            preflight,
            ..head(Method::Options, "/streams", "")
        }
    }

    #[test]
    fn a_preflight_is_answered_and_nothing_else_is() {
        let (policy, origins) = cors("allowed_origins = ['*']");
        let answer = preflight(&policy, &origins, &from("http://a", true)).unwrap();
        assert_eq!(answer.status, 200);
        assert_eq!(header(&answer, "access-control-allow-origin"), Some("*"));
        let methods = header(&answer, "access-control-allow-methods");
        assert_eq!(methods, Some("GET,POST,PUT,DELETE"));
        assert!(preflight(&policy, &origins, &from("http://a", false)).is_none());
    }

    #[test]
    fn only_listed_origins_are_allowed() {
        let (policy, origins) = cors("allowed_origins = ['http://a']\nallow_credentials = true");
        let marked =
            |origin: &str| mark(&policy, &origins, &from(origin, false), Answer::empty(200));
        let allowed = marked("http://a");
        assert_eq!(
            header(&allowed, "access-control-allow-origin"),
            Some("http://a")
        );
        assert_eq!(
            header(&allowed, "access-control-expose-headers"),
            Some("iggy-view")
        );
        let other = marked("http://b");
        assert_eq!(header(&other, "access-control-allow-origin"), None);
    }
}
