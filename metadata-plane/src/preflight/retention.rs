//! Adds the option `prompt_retention`, which is hidden from clients, to a request that sets a
//! topic's message expiry or size limit. Only topics with that option roll segments before they are
//! full, so that retention can remove messages sooner. Topics from an earlier release lack the
//! option, so an upgrade alone deletes no messages.
//!
//! The option travels in the prepare. The replicated form of a topic's creation
//! (`CreateTopicWithAssignments`) has it among the `derived` options, which the primary adds to the
//! client's. Replicas of Apache Iggy store unknown options and ignore them.

use biplane_wire::request::{CreateTopicWithAssignments, UpdateTopic};
use biplane_wire::{Codec as _, Operation, Options, TlvBuilder, TlvKind};

use crate::options::{PROMPT_RETENTION_KEY, Setting};

/// Returns the body with the option added, or `None` unless it sets an expiry or a size limit.
pub(crate) fn with_prompt_retention(operation: Operation, body: &[u8]) -> Option<Vec<u8>> {
    match operation {
        Operation::CreateTopicWithAssignments => {
            let creation = CreateTopicWithAssignments::decode(body).ok()?;
            let block = sets_limit(&creation.request.options)
                .then(|| with_hidden_option(&creation.derived))?;
            let derived = Options::parse(&block).ok()?;
            Some(
                CreateTopicWithAssignments {
                    derived,
                    ..creation
                }
                .encode(),
            )
        }
        Operation::UpdateTopic => {
            let update = UpdateTopic::decode(body).ok()?;
            let block = sets_limit(&update.options).then(|| with_hidden_option(&update.options))?;
            let options = Options::parse(&block).ok()?;
            Some(UpdateTopic { options, ..update }.encode())
        }
        _ => None,
    }
}

/// Whether the options set an expiry or a size limit. The values 0 and `u64::MAX` set no limit.
fn sets_limit(options: &Options<'_>) -> bool {
    options
        .iter()
        .any(|(key, value)| match Setting::parse(key, &value).flatten() {
            Some(Setting::MessageExpiry(limit) | Setting::MaxTopicSize(limit)) => {
                limit != 0 && limit != u64::MAX
            }
            _ => false,
        })
}

/// Returns the TLV block of `options`, with `prompt_retention` appended.
fn with_hidden_option(options: &Options<'_>) -> Vec<u8> {
    let mut hidden_option = TlvBuilder::new();
    hidden_option.option(PROMPT_RETENTION_KEY, TlvKind::STRING, b"true");
    [options.bytes(), hidden_option.bytes()].concat()
}
