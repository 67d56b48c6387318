//! The statuses of the routes for plain HTTP clients. A shipper drops its batch after most
//! statuses, and all that retry do so after 503. So only the listed mistakes of a caller keep
//! theirs.

use biplane_wire::ErrorCode;

use super::answer::{Answer, error_id};

fn is_callers_mistake(answer: &Answer) -> bool {
    let id = error_id(&answer.body);
    let is = |code: ErrorCode| id == Some(code.as_u32().into());
    match answer.status {
        401 | 403 | 413 | 415 | 421 => true,
        // A body that could not be read closes the connection, and may only have been slow.
        400 if id.is_none() => !answer.closes,
        400 | 409 => id == Some(answer.status.into()) || is(ErrorCode::InvalidIdentifier),
        // An older primary does not know the route, and the node itself chooses the partitions.
        404 => id.is_some() && !is(ErrorCode::PartitionNotFound),
        _ => false,
    }
}

/// Turns every failure that a later attempt may not meet into 503.
pub(super) fn for_plain_clients(answer: Answer) -> Answer {
    if answer.status < 300 || answer.status == 503 || is_callers_mistake(&answer) {
        return answer;
    }
    if answer.body.is_empty() {
        let reason = "The primary does not serve this route; upgrade all nodes";
        return Answer::transport(503, "unavailable", reason);
    }
    let unavailable = Answer {
        status: 503,
        headers: Vec::new(),
        ..answer
    };
    unavailable.with("retry-after", "1")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_that_is_not_listed_asks_for_a_retry() {
        let others = [
            Answer::empty(404),
            Answer::error_number(999_999),
            Answer::error(ErrorCode::PartitionNotFound),
            Answer::text(400, "cut").closing(),
            Answer::transport(429, "x", "y"),
            Answer::transport(504, "x", "y"),
        ];
        for answer in others.map(for_plain_clients) {
            assert_eq!(answer.status, 503);
            assert_eq!(answer.headers, [("retry-after", "1".to_owned())]);
        }
        for mistake in [Answer::not_found(), Answer::transport(400, "x", "y")] {
            assert_eq!(for_plain_clients(mistake.clone()), mistake);
        }
    }
}
