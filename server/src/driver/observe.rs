//! Log output: one subscriber, to standard error, to files and to an OTLP collector, filtered by
//! `RUST_LOG` or the configured level. Each output has a queue and a thread, so a log line never
//! blocks its caller.

mod collector;
mod files;
mod queue;
mod telemetry;
mod text;
mod upkeep;

use std::io::{self, Write as _};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tracing_subscriber::filter::ParseError;
use tracing_subscriber::fmt::layer;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, reload};

use crate::config::{Config, Export, Variables, log_filter};
use crate::core::traces;
use crate::driver::os::reload::Reloaded;
pub(crate) use files::LogFiles;
use files::LogSpace;
use queue::LineQueue;
pub(crate) use queue::QUEUE_BYTES_MAX;
pub(crate) use telemetry::has_traces;
use text::OneLine;
pub(crate) use text::{is_unprintable, printable};
use upkeep::Upkeep;

/// How long [`flush`] waits for each output.
const FLUSH_LIMIT: Duration = Duration::from_secs(3);

/// The outputs of a process that logs.
struct Outputs {
    error: LineQueue,
    files: Option<LineQueue>,
    upkeep: Option<Upkeep>,
    /// Standard output, for the reports of a supervised node.
    reports: LineQueue,
}

static OUTPUTS: OnceLock<Outputs> = OnceLock::new();
/// Replaces the filter of the installed subscriber.
static SET_FILTER: OnceLock<Box<dyn Fn(EnvFilter) + Send + Sync>> = OnceLock::new();

impl Outputs {
    fn start(files: Option<files::Writer>) -> io::Result<Self> {
        Ok(Self {
            error: LineQueue::start("log", io::stderr())?,
            upkeep: files.clone().map(Upkeep::start).transpose()?,
            files: files
                .map(|it| LineQueue::start("log-files", it))
                .transpose()?,
            reports: LineQueue::start("reports", io::stdout())?,
        })
    }
}

fn queues() -> impl Iterator<Item = &'static LineQueue> {
    let outputs = OUTPUTS.get().into_iter();
    outputs.flat_map(|it| it.files.iter().chain([&it.error, &it.reports]))
}

/// Waits until the queued lines are written, except to an output that does not take them. Call it
/// before the process ends.
pub(crate) fn flush() {
    telemetry::flush();
    queues().for_each(|queue| _ = queue.drain(FLUSH_LIMIT));
}

/// Ends the process after a [`flush`].
pub(crate) fn exit(status: i32) -> ! {
    flush();
    std::process::exit(status)
}

/// Lines that an output did not get, since the start.
pub(crate) fn dropped_lines() -> u64 {
    queues().map(LineQueue::dropped).sum()
}

/// What the log files took of the disk within the last second; nothing if they are turned off.
pub(crate) fn log_space() -> LogSpace {
    let upkeep = OUTPUTS.get().and_then(|it| it.upkeep.as_ref());
    upkeep.map(Upkeep::space).unwrap_or_default()
}

/// Writes to standard error, behind the log lines that are queued.
pub(crate) fn write_error(text: &str) {
    match OUTPUTS.get() {
        Some(outputs) => outputs.error.push(text.as_bytes()),
        None => _ = io::stderr().write_all(text.as_bytes()),
    }
}

/// Writes a line for a supervisor to standard output.
pub(crate) fn write_report(line: &str) {
    match OUTPUTS.get() {
        Some(outputs) => outputs.reports.push(line.as_bytes()),
        None => _ = io::stdout().write_all(line.as_bytes()),
    }
}

/// The lines that explain a panic come out before it, and a full pipe does not hold it up.
fn flush_at_panics() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        flush();
        if OUTPUTS.get().is_none_or(|it| it.error.drain(FLUSH_LIMIT)) {
            print(panic);
        }
    }));
}

/// Why nothing can be logged.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoggingError {
    /// The level does not parse.
    #[error("{place} \"{level}\": {error}")]
    Level {
        /// The variable or the key it comes from.
        place: &'static str,
        /// The level.
        level: String,
        /// What is wrong with it.
        error: ParseError,
    },
    /// The folder of the files cannot be written; one sentence that names it.
    #[error("{0}")]
    Files(String),
}

/// Installs the subscriber. A level that does not parse is an error of the configuration.
///
/// No event waits until its line is written, so the program calls [`flush`] before it ends.
pub(crate) fn install(
    level: &str,
    rust_log: Option<&str>,
    files: Option<LogFiles>,
    export: Option<Export>,
) -> Result<(), LoggingError> {
    let filter = parse_filter(level, rust_log)?;
    let files = files.map(LogFiles::open).transpose();
    let files = files.map_err(LoggingError::Files)?;
    // A second subscriber exists only in tests, which do not care.
    if OUTPUTS.get().is_some() {
        return Ok(());
    }
    let started = Outputs::start(files)
        .map_err(|error| LoggingError::Files(format!("no thread for the log: {error}")))?;
    let outputs = OUTPUTS.get_or_init(|| started);
    flush_at_panics();
    let ansi = io::IsTerminal::is_terminal(&io::stderr());
    let screen = layer()
        .fmt_fields(OneLine)
        .with_writer(outputs.error.clone())
        .with_ansi(ansi);
    let files = outputs.files.clone();
    let files = files.map(|files| {
        layer()
            .fmt_fields(OneLine)
            .with_writer(files)
            .with_ansi(false)
    });
    let (exporters, failures) = export.map(telemetry::start).unwrap_or_default();
    let (filter, handle) = reload::Layer::new(with_traces(filter));
    let _ = tracing_subscriber::registry()
        .with((!exporters.is_empty()).then_some(exporters))
        .with(filter)
        .with(screen)
        .with(files)
        .try_init();
    SET_FILTER.get_or_init(|| Box::new(move |it| _ = handle.reload(with_traces(it))));
    for failure in failures {
        tracing::warn!("{failure}");
    }
    Ok(())
}

fn parse_filter(level: &str, rust_log: Option<&str>) -> Result<EnvFilter, LoggingError> {
    let (place, level) = match rust_log {
        Some(directives) => ("RUST_LOG", directives),
        None => ("configuration key logging.level", level),
    };
    EnvFilter::try_new(log_filter::normalized(level)).map_err(|error| LoggingError::Level {
        place,
        level: level.to_owned(),
        error,
    })
}

/// Traces do not depend on the log level, and cost nothing when they are not exported.
fn with_traces(filter: EnvFilter) -> EnvFilter {
    let traced = if has_traces() { "info" } else { "off" };
    let traced = format!("{}={traced}", traces::TARGET);
    filter.add_directive(traced.parse().expect("a valid directive"))
}

/// Applies `logging.level` whenever the configuration file changes, while the result lives. The
/// environment wins, as at the start.
pub(crate) fn follow_level(
    file: Option<PathBuf>,
    variables: &Variables,
) -> Option<Arc<Reloaded<()>>> {
    let file = file?;
    // A copy of all variables would keep secrets in memory.
    let kept = ["RUST_LOG", "IGGY_LOGGING_LEVEL"].into_iter();
    let variables =
        Variables::of(kept.filter_map(|it| Some((it.into(), variables.get(it)?.into()))));
    let watch = Reloaded::new("logging.level", vec![file.clone()], move |old| {
        if let Some(set) = old.and(SET_FILTER.get()) {
            let config = Config::for_keys(|key| key == "logging.level", Some(&file), &variables)?;
            set(parse_filter(
                &config.logging.level,
                variables.get("RUST_LOG"),
            )?);
        }
        Ok::<_, Box<dyn std::error::Error>>(())
    });
    watch.ok()
}
