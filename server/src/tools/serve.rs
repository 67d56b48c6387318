//! `biplane serve`: one node in this process, until it is asked to stop.

use std::cell::LazyCell;
use std::io::Read as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use clap::Args;
use parking_lot::Mutex;
use tracing::{error, info, warn};

use super::source;
use crate::config::{Config, ConfigError, Identity, Variables};
use crate::core::traces;
use crate::driver::node::supervised::Report;
use crate::driver::node::{BootError, Node, NodeEnd, Settings, StopHandle, advice, late_address};
use crate::driver::observe;
use crate::driver::observe::{LogFiles, LoggingError};
use crate::driver::os::{runtime, signals};
use crate::driver::storage::boot_folder;
use crate::driver::storage::clearing::ConfiguredFolders;
use crate::driver::storage::file_disk::DataFolder;
use crate::driver::threads::cpus;

/// The status with which Rust ends a process whose main thread panics.
const EXIT_PANIC: i32 = 101;

/// Arguments of `biplane serve`.
#[derive(Debug, Clone, Args)]
pub(super) struct ServeArgs {
    /// This node's replica_id in [[cluster.nodes]]; mandatory when clustering is on
    #[arg(long)]
    pub(super) replica_id: Option<u8>,
    /// Configuration file; else IGGY_CONFIG_PATH, else core/server/config.toml, here or above
    #[arg(long)]
    pub(super) config: Option<PathBuf>,
    /// Data folder; wins over the `path` key
    #[arg(long)]
    pub(super) data: Option<PathBuf>,
    /// Delete the node's data first, and leave other files in the folder; in a cluster the node
    /// recovers its data from its peers
    #[arg(long, short)]
    pub(super) fresh: bool,
    /// Create the root user as iggy/iggy where IGGY_ROOT_USERNAME and IGGY_ROOT_PASSWORD are unset
    #[arg(long)]
    pub(super) with_default_root_credentials: bool,
    /// Print one JSON line to standard output at each change of role or view, and stop when
    /// standard input closes; for supervisors
    #[arg(long, hide = true)]
    pub(super) supervised: bool,
}

/// Why serving ended with an error.
#[derive(Debug, thiserror::Error)]
pub(super) enum ServeError {
    /// The file is refused.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The node does not start.
    #[error(transparent)]
    Boot(#[from] BootError),
    /// Nothing can be logged.
    #[error(transparent)]
    Logging(#[from] LoggingError),
    /// Signals cannot be caught.
    #[error("cannot listen for signals: {0}")]
    Signals(std::io::Error),
    /// The node stopped by itself.
    #[error("the node stopped: {reason}")]
    Halted {
        /// Why.
        reason: String,
        /// What an operator does about it.
        advice: &'static str,
        /// Exit status (chapter 09 section 3).
        status: u8,
    },
}

impl ServeError {
    /// What an operator does about it.
    fn advice(&self) -> &'static str {
        match self {
            Self::Config(error) => advice::of_config(error),
            Self::Boot(error) => advice::of_boot(error),
            Self::Logging(error) => advice::of_logging(error),
            Self::Signals(_) => advice::LIMITS,
            Self::Halted { advice, .. } => advice,
        }
    }
}

/// Runs a node to its end.
pub(super) fn run(args: &ServeArgs) -> ExitCode {
    let status = match serve(args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let advice = error.advice();
            if advice == advice::OLD_COPY {
                start_again();
            }
            // This goes to the log files. The terminal gets one plain line at the end (chapter 09).
            error!(advice, "the node exits: {error}");
            eprintln!("biplane: {error}. What to do: {advice}");
            if args.supervised {
                let node = args.replica_id.unwrap_or(0);
                Report::Failed {
                    node,
                    reason: error.to_string(),
                }
                .print();
            }
            match error {
                ServeError::Halted { status, .. } => ExitCode::from(status),
                _ => ExitCode::FAILURE,
            }
        }
    };
    observe::flush();
    status
}

fn serve(args: &ServeArgs) -> Result<(), ServeError> {
    // First of all: process 1 of a container ignores a signal that has no handler.
    let running = Arc::new(Mutex::new(None::<(StopHandle, Duration)>));
    let on_signal = Arc::clone(&running);
    signals::on_stop_or_reload(move || match &*on_signal.lock() {
        Some((stop, budget)) => {
            stop.stop();
            end_after(*budget);
        }
        // A boot may be cut short anywhere, as by a crash. The lock keeps the loop from starting.
        None => observe::exit(0),
    })
    .map_err(ServeError::Signals)?;
    let mut variables = Variables::of_process()?;
    let mut config = Config::for_node(args.config.as_deref(), &mut variables)?;
    // Before the folder is touched: a start that is refused must not delete data.
    config.check_security()?;
    let identity = Identity::new(&config, args.replica_id)?;
    cpus::CpuPlan::of(&config, identity.replica.0).confine();
    let path = args
        .data
        .clone()
        .unwrap_or_else(|| PathBuf::from(&config.path));
    if !args.fresh {
        // This comes before the lock file and the log, so that a refused folder stays unchanged.
        let current = LazyCell::new(|| source::current_partitions(&path));
        let is_current = |group| current.as_ref().is_none_or(|it| it.contains(&group));
        boot_folder::check_iggy_folder(&path, &is_current).map_err(BootError::Folder)?;
    }
    let folder = DataFolder::open(&path).map_err(BootError::Folder)?;
    let deleted = args
        .fresh
        .then(|| folder.delete_data(ConfiguredFolders::of(&config)));
    let leftovers = deleted.transpose().map_err(BootError::Folder)?;
    let min_free = config.partition.min_free_space.map(|size| size.0);
    let logs = LogFiles::of(&config.logging, folder.path()).map(|it| it.with_min_free(min_free));
    let level = &config.logging.level;
    let export = config.export(&identity);
    observe::install(level, variables.get("RUST_LOG"), logs, export)?;
    let _level = observe::follow_level(config.file().map(Path::to_owned), &variables);
    exit_at_panics();
    if let Some(leftovers) = leftovers {
        leftovers.log("--fresh");
    }
    for file in variables.env_file().into_iter().chain(config.file()) {
        info!(path = %file.display(), "read settings from a file");
    }
    log_data_folder(folder.path());
    config.record_data_folder(folder.path());
    for warning in &config.warnings {
        warn!("{}", warning.message);
    }
    if variables.display_config() {
        let text = config.effective_text();
        for table in text.split("\n\n") {
            info!("configuration: {}", table.trim().replace('\n', ", "));
        }
    }
    late_address::wait(&config, &identity, &variables)?;
    runtime::configure_for_node();
    let join_timeout = config.sharding.shutdown_join_timeout.0;
    let settings = Settings {
        config,
        variables,
        replica_id: args.replica_id,
        folder,
        with_default_root: args.with_default_root_credentials,
        supervised: args.supervised,
    };
    let (node, stop) = traces::boot(|| Node::boot(settings))?;
    *running.lock() = Some((stop.clone(), join_timeout));
    if args.supervised {
        stop_with_input(stop, join_timeout);
    }
    // On an executor thread, next to the sockets' tasks, not on this one.
    let (report, end) = futures::channel::oneshot::channel();
    runtime::spawn_hot(async move {
        node.pin_thread();
        drop(report.send(node.run().await));
    });
    match runtime::block_on(end).expect("a panic of the loop ends the process") {
        NodeEnd::Stopped => Ok(()),
        NodeEnd::Halted {
            reason,
            advice,
            status,
        } => Err(ServeError::Halted {
            reason,
            advice,
            status,
        }),
    }
}

/// A wrong working directory or a missing mount shows as a new folder.
fn log_data_folder(folder: &Path) {
    let has_entries = |name| {
        folder
            .join(name)
            .read_dir()
            .is_ok_and(|mut it| it.next().is_some())
    };
    let path = folder.display();
    if ["metadata", "streams"].into_iter().any(has_entries) {
        info!(%path, "using an existing data folder");
    } else {
        info!(%path, "using a new data folder, which has no data yet");
    }
}

/// Replaces the process by a new one with the same id, so that no supervisor is needed. It returns
/// only if that fails.
fn start_again() {
    info!("starting again, to be refilled by the other nodes");
    observe::flush();
    let error = match std::env::current_exe() {
        Ok(program) => Command::new(program)
            .args(std::env::args_os().skip(1))
            .exec(),
        Err(error) => error,
    };
    warn!(%error, "the node cannot start itself again");
}

/// A node that has lost a thread or a task would keep running with a part missing, so a panic ends
/// the process.
fn exit_at_panics() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        observe::exit(EXIT_PANIC);
    }));
}

/// Ends the process when a stop takes longer than its budget. What was acknowledged is safe with
/// the other replicas, or on disk where the topic asked for that.
fn end_after(budget: Duration) {
    thread::spawn(move || {
        thread::sleep(budget);
        eprintln!(
            "biplane: the stop took longer than sharding.shutdown_join_timeout; the node fetches \
             missing data from its peers at the next start"
        );
        observe::exit(1);
    });
}

/// A supervised node stops when its supervisor is gone, however that came about.
fn stop_with_input(stop: StopHandle, budget: Duration) {
    thread::spawn(move || {
        let mut sink = [0; 64];
        let mut input = std::io::stdin().lock();
        while matches!(input.read(&mut sink), Ok(count) if count > 0) {}
        stop.stop();
        end_after(budget);
    });
}
