//! Export of logs and traces by OTLP over HTTP (chapter 10 section 4).
//!
//! Each signal has the SDK's bounded queue and a thread that sends batches. A full queue drops new
//! records, so a collector that is down or slow never blocks the node.

use std::sync::{Arc, OnceLock, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use opentelemetry::KeyValue;
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_appender_tracing::layer::OpenTelemetryTracingBridge;
use opentelemetry_otlp::{
    ExporterBuildError, LogExporter, Protocol, SpanExporter, WithExportConfig, WithHttpConfig,
};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::logs::SdkLoggerProvider;
use opentelemetry_sdk::trace::SdkTracerProvider;
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::{Layer, Registry};

use super::collector::Collector;
use crate::config::Export;
use crate::core::{SERVER_VERSION, traces};

/// How long the last records may delay the end of the process.
const FLUSH_LIMIT: Duration = Duration::from_millis(500);

type Exporter = Box<dyn Layer<Registry> + Send + Sync>;

/// A signal that is being exported.
struct Signal {
    collector: Arc<Collector>,
    /// Blocks until the queue is sent.
    flush: Box<dyn Fn() + Send + Sync>,
}

static LOGS: OnceLock<Signal> = OnceLock::new();
static TRACES: OnceLock<Signal> = OnceLock::new();

pub(crate) fn has_traces() -> bool {
    TRACES.get().is_some()
}

/// Starts the exporters. Returns their layers, and a warning for each that cannot start.
pub(super) fn start(export: Export) -> (Vec<Exporter>, Vec<String>) {
    let resource = Resource::builder()
        .with_service_name(export.service_name.clone())
        .with_attributes([
            KeyValue::new("service.version", SERVER_VERSION),
            KeyValue::new("service.namespace", export.cluster),
            KeyValue::new("service.instance.id", export.node),
        ])
        .build();
    let logs = export.logs.map(|url| start_logs(url, resource.clone()));
    let traces = export
        .traces
        .map(|url| start_traces(url, resource, export.service_name));
    let (mut exporters, mut failures) = (Vec::new(), Vec::new());
    for (signal, started) in [("logs", logs), ("traces", traces)] {
        match started {
            Some(Ok(exporter)) => exporters.push(exporter),
            Some(Err(error)) => failures.push(format!(
                "{signal} are not exported; check the OTEL_* variables: {error}"
            )),
            None => {}
        }
    }
    (exporters, failures)
}

fn towards<B: WithExportConfig + WithHttpConfig>(builder: B, collector: &Arc<Collector>) -> B {
    builder
        .with_protocol(Protocol::HttpBinary)
        .with_endpoint(&collector.url)
        .with_shared_http_client(Arc::<Collector>::clone(collector))
}

fn start_logs(url: String, resource: Resource) -> Result<Exporter, ExporterBuildError> {
    let collector = Arc::new(Collector::new("logs", url));
    let exporter = towards(LogExporter::builder().with_http(), &collector).build()?;
    let provider = SdkLoggerProvider::builder()
        .with_resource(resource)
        .with_batch_exporter(exporter)
        .build();
    let layer = OpenTelemetryTracingBridge::new(&provider);
    let flush = Box::new(move || drop(provider.force_flush()));
    LOGS.get_or_init(|| Signal { collector, flush });
    Ok(layer.boxed())
}

fn start_traces(
    url: String,
    resource: Resource,
    service_name: String,
) -> Result<Exporter, ExporterBuildError> {
    let collector = Arc::new(Collector::new("traces", url));
    let exporter = towards(SpanExporter::builder().with_http(), &collector).build()?;
    let provider = SdkTracerProvider::builder()
        .with_resource(resource)
        .with_batch_exporter(exporter)
        .build();
    let layer = tracing_opentelemetry::layer()
        .with_tracer(provider.tracer(service_name))
        .with_location(false)
        .with_threads(false)
        .with_target(false)
        .with_tracked_inactivity(false)
        .with_filter(filter_fn(|it| it.target() == traces::TARGET));
    let flush = Box::new(move || drop(provider.force_flush()));
    TRACES.get_or_init(|| Signal { collector, flush });
    Ok(layer.boxed())
}

/// Sends what is queued to the collectors that answer, for at most [`FLUSH_LIMIT`].
pub(super) fn flush() {
    let deadline = Instant::now() + FLUSH_LIMIT;
    let (running, ended) = mpsc::channel::<()>();
    for signal in [&LOGS, &TRACES].into_iter().filter_map(OnceLock::get) {
        if signal.collector.answers_within(FLUSH_LIMIT) {
            let running = running.clone();
            // The SDK's own wait is longer, and cannot be set.
            let _ = thread::Builder::new().spawn(move || {
                (signal.flush)();
                drop(running);
            });
        }
    }
    drop(running);
    let _ = ended.recv_timeout(deadline.saturating_duration_since(Instant::now()));
}
