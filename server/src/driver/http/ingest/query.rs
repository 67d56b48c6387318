//! The parameters of an ingest. An unknown one is refused, since a typo would store wrong messages.

use percent_encoding::percent_decode_str;

use super::bad_request;
use crate::driver::http::answer::Answer;
use crate::driver::http::call::Head;
use crate::driver::messages::keys::{self, KeyField};

#[derive(Clone, Copy)]
pub(super) enum Split {
    None,
    Lines,
    Array,
}

pub(super) enum Keys {
    Unwanted,
    /// One for all messages. It is `None` if the named header has no usable one.
    Common(Option<Vec<u8>>),
    Field(KeyField),
}

pub(super) struct Query {
    pub(super) split: Split,
    pub(super) keys: Keys,
}

impl Query {
    pub(super) fn of(head: &Head) -> Result<Self, Answer> {
        // The parser would replace other bytes, and so merge distinct keys.
        let text = percent_decode_str(&head.query).decode_utf8();
        text.map_err(|_| bad_request("bad_parameter", "The parameters must be UTF-8"))?;
        let (mut split, mut keys) = (None, None);
        for (name, value) in form_urlencoded::parse(head.query.as_bytes()) {
            let refuse = |rule: &str| bad_request("bad_parameter", &format!("`{name}` {rule}"));
            let is_repeated = match (&*name, &*value) {
                ("split", "none") => split.replace(Split::None).is_some(),
                ("split", "lines") => split.replace(Split::Lines).is_some(),
                ("split", "array") => split.replace(Split::Array).is_some(),
                ("split", _) => return Err(refuse("must be none, lines or array")),
                ("key", key) if keys::is_usable(key.as_bytes()) => {
                    keys.replace(Keys::Common(Some(key.into()))).is_some()
                }
                ("key", _) => return Err(refuse("must have 1 to 255 bytes")),
                ("key_header", "") => return Err(refuse("must name a header")),
                ("key_header", header) if is_credential(header) => {
                    return Err(refuse("must not name a credential, since keys are stored"));
                }
                ("key_header", _) => {
                    let key = head.key.clone().filter(|key| keys::is_usable(key));
                    keys.replace(Keys::Common(key)).is_some()
                }
                ("key_field", pointer) => {
                    let field = pointer.parse().map_err(refuse)?;
                    keys.replace(Keys::Field(field)).is_some()
                }
                _ => return Err(refuse("is none of split, key, key_header and key_field")),
            };
            if is_repeated {
                return Err(refuse("conflicts with an earlier parameter"));
            }
        }
        let essence = head.content_type.iter().flat_map(|it| it.split(';')).next();
        let implied = match essence {
            Some(it) if it.trim().eq_ignore_ascii_case("application/x-ndjson") => Split::Lines,
            _ => Split::None,
        };
        Ok(Self {
            split: split.unwrap_or(implied),
            keys: keys.unwrap_or(Keys::Unwanted),
        })
    }
}

fn is_credential(header: &str) -> bool {
    ["authorization", "proxy-authorization", "cookie"]
        .iter()
        .any(|it| header.eq_ignore_ascii_case(it))
}
