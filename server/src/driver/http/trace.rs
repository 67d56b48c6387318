//! The exported span of an HTTP request, named as OpenTelemetry's conventions say. It continues the
//! caller's trace, and a forwarded request continues this one (W3C Trace Context).

use std::collections::HashMap;

use opentelemetry::propagation::TextMapPropagator as _;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use tracing::field::Empty;
use tracing::{Span, info_span};
use tracing_opentelemetry::OpenTelemetrySpanExt as _;

use super::answer::Answer;
use super::call::Head;
use super::route::{self, Endpoint, Found};
use crate::core::traces::TARGET;

const TRACEPARENT: &str = "traceparent";

/// Starts the span and puts it into `head`. Probes, scrapes and unknown paths get none. It names
/// the route, never the path, which may hold names of users and tokens.
pub(super) fn start(head: &mut Head, method: &str, metrics: Option<&str>) -> Span {
    use Endpoint::{Live, Metrics, Ping, Ready, Serving};
    if !crate::driver::observe::has_traces() {
        return Span::none();
    }
    let route = match route::find(head.method, &head.path, metrics) {
        Found::Route(route, _)
            if !matches!(route.endpoint, Live | Metrics | Ping | Ready | Serving) =>
        {
            route.path
        }
        _ => return Span::none(),
    };
    let span = info_span!(
        target: TARGET,
        parent: None,
        "http",
        otel.name = format!("{method} {route}"),
        otel.kind = "server",
        otel.status_code = Empty,
        http.request.method = method,
        http.route = route,
        http.response.status_code = Empty,
        client.address = %head.peer.ip(),
    );
    let propagator = TraceContextPropagator::new();
    let mut headers = HashMap::new();
    if let Some(parent) = head.traceparent.take() {
        headers.insert(TRACEPARENT.to_owned(), parent);
        let _ = span.set_parent(propagator.extract(&headers));
    }
    propagator.inject_context(&span.context(), &mut headers);
    head.traceparent = headers.remove(TRACEPARENT);
    span
}

pub(super) fn end(span: Span, answer: &Answer) {
    span.record("http.response.status_code", i64::from(answer.status));
    if answer.status >= 500 {
        span.record("otel.status_code", "error");
    }
}
