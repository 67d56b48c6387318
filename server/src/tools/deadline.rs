//! `--timeout` for the commands that ask a cluster: one deadline for the whole process, so that no
//! wait can escape it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::{Arg, ArgMatches, Command};
use parking_lot::Mutex;

use super::words;
use crate::config::ConfigDuration;

/// The id of the argument that [`enforce`] reads.
pub(super) const ID: &str = "deadline";
/// How long a command that has asked for it may take to end by itself.
const GRACE: Duration = Duration::from_secs(5);

static HAS_PASSED: AtomicBool = AtomicBool::new(false);
/// The message that is printed if the grace period ends too; `None` for a command without a grace
/// period.
static TIMEOUT_MESSAGE: Mutex<Option<String>> = Mutex::new(None);

/// Requests a grace period, for a command that ends by itself once the deadline [`has_passed`].
pub(super) fn ask_for_grace(timeout_message: String) {
    *TIMEOUT_MESSAGE.lock() = Some(timeout_message);
}

/// Waits for the grace period, if the command has asked for one, and then prints its timeout
/// message.
pub(super) fn wait_out_grace() {
    if TIMEOUT_MESSAGE.lock().is_some() {
        std::thread::sleep(GRACE);
        TIMEOUT_MESSAGE.lock().iter().for_each(words::complain);
    }
}

pub(super) fn has_passed() -> bool {
    HAS_PASSED.load(Ordering::Relaxed)
}

pub(super) fn parse_timeout(text: &str) -> Result<Duration, String> {
    match ConfigDuration::parse(text)?.0 {
        Duration::ZERO => Err("must be above zero".to_owned()),
        timeout => Ok(timeout),
    }
}

/// Adds the flag to each subcommand that connects and has no `--timeout` of its own.
pub(super) fn offer(command: Command) -> Command {
    let command = command.mut_subcommands(offer);
    let has = |flag| {
        command
            .get_arguments()
            .any(|it| it.get_long() == Some(flag))
    };
    if !has("address") || !has("token") || has("timeout") {
        return command;
    }
    let timeout = Arg::new(ID)
        .long("timeout")
        .value_name("TIMEOUT")
        .value_parser(parse_timeout)
        .conflicts_with_all(has("watch").then_some("watch"))
        .help("Exit with code 1 unless done within this time, such as 10s");
    command.arg(timeout)
}

/// Ends the process at the deadline, if the subcommand was given one.
pub(super) fn enforce(matches: &ArgMatches) {
    let nested = std::iter::successors(Some(matches), |it| Some(it.subcommand()?.1));
    if let Some(matches) = nested.last()
        && let Ok(Some(&timeout)) = matches.try_get_one::<Duration>(ID)
    {
        std::thread::spawn(move || {
            std::thread::sleep(timeout);
            words::complain(format_args!(
                "not done within --timeout {timeout:?}; a requested change may still happen"
            ));
            HAS_PASSED.store(true, Ordering::Relaxed);
            wait_out_grace();
            std::process::exit(1);
        });
    }
}
