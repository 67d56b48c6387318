//! At least one command line for each command, and its class.
//!
//! A line runs in an empty folder, against a single node with the topic `shop/orders`, its group
//! `billing`, the user `ada`, the token `spare` and the profile `work`. These words stand for more:
//!
//! | Word | Stands for |
//! |---|---|
//! | `{three}` | the flags for a cluster of three nodes |
//! | `{config}`, `{stopped}`, `{backup}` | the file and the folder of its node 2, and its backup |
//! | `{unstarted}` | the configuration file of a node that does not run |
//! | `{tcp}`, `{member}` | the TCP address of the single node, and a live member of a group there |
//! | `{blocking}` | a topic, and a `--group` that keeps its expired messages |
//! | `{declaration}` | a file that adds a topic, and shortens the retention of `shop/orders` |
//! | `{initialized}` | a folder that `init` has written |
//! | `{port}` | a free base port |

/// How long a command runs.
#[derive(Clone, Copy)]
pub(super) enum Life {
    Ends,
    /// It is too slow to run here, so only its help is checked.
    EndsAfterMinutes,
    /// Until it is stopped. It has printed `sign`, in upper or lower case, once it is at work.
    RunsOn {
        sign: &'static str,
    },
}

pub(super) struct Example {
    pub(super) line: &'static str,
    pub(super) life: Life,
    pub(super) destroys: bool,
}

impl Example {
    pub(super) fn runs_on(&self) -> bool {
        matches!(self.life, Life::RunsOn { .. })
    }

    pub(super) fn has(&self, flag: &str) -> bool {
        self.line.split(' ').any(|word| word == flag)
    }

    const fn destructive(self) -> Self {
        Self {
            destroys: true,
            ..self
        }
    }
}

const fn ends(line: &'static str) -> Example {
    Example {
        line,
        life: Life::Ends,
        destroys: false,
    }
}

const fn destroys(line: &'static str) -> Example {
    ends(line).destructive()
}

const fn runs_on(line: &'static str, sign: &'static str) -> Example {
    Example {
        life: Life::RunsOn { sign },
        ..ends(line)
    }
}

const fn takes_minutes(line: &'static str) -> Example {
    Example {
        life: Life::EndsAfterMinutes,
        ..ends(line)
    }
}

/// Whether a command line runs nodes, and so has no result.
pub(super) fn is_server(line: &str) -> bool {
    matches!(line.split(' ').next(), Some("serve" | "dev"))
}

/// The commands that end by themselves and have no `--json`, each with the reason.
pub(super) const WITHOUT_JSON: [(&str, &str); 2] = [
    (
        "config example",
        "prints a TOML file, whose comments are its purpose",
    ),
    (
        "inspect",
        "describes damaged input in free text, which has no stable fields",
    ),
];

pub(super) const EXAMPLES: &[Example] = &[
    runs_on("dev --base-port {port}", "the cluster is ready"),
    runs_on(
        "serve --config {unstarted} --data new --with-default-root-credentials",
        "listening",
    ),
    runs_on(
        "serve --config {unstarted} --data {stopped} --with-default-root-credentials --fresh",
        "listening",
    )
    .destructive(),
    // Only the signal makes a node reload a file that has not changed.
    runs_on(
        "serve --config {unstarted} --data new --with-default-root-credentials",
        "reloaded key",
    ),
    ends("produce shop orders"),
    runs_on("produce shop orders", ""),
    ends("consume shop orders"),
    ends("consume shop orders --group billing"),
    runs_on("consume shop orders --follow", "2\n"),
    ends("topic list"),
    ends("topic create shop new"),
    ends("topic describe shop orders"),
    ends("topic alter shop orders --retention forever"),
    destroys("topic alter shop orders --partitions 1 --yes"),
    ends("topic copy shop orders shop copy"),
    runs_on("topic copy shop orders shop mirror --follow", "caught up"),
    destroys("topic purge shop orders --yes"),
    destroys("topic delete shop orders --yes"),
    ends("stream list"),
    destroys("stream delete shop --yes"),
    ends("group list"),
    ends("group create shop orders new"),
    ends("group describe shop orders billing"),
    ends("group seek shop orders billing --to start --yes"),
    destroys("group delete shop orders billing --yes"),
    destroys("login --profile work --username iggy --password iggy"),
    destroys("logout --profile work"),
    ends("profile list"),
    ends("profile use work"),
    ends("user list"),
    ends("user create new"),
    ends("user describe ada"),
    ends("user grant ada --monitor"),
    destroys("user grant ada --only --consume shop --yes"),
    ends("user revoke ada --consume shop"),
    ends("user password ada --reset"),
    destroys("user end-access ada --yes"),
    destroys("user delete ada --yes"),
    ends("export"),
    destroys("apply {declaration} --yes"),
    ends("token list"),
    ends("token create new"),
    destroys("token delete spare --yes"),
    ends("status"),
    runs_on("status --watch", "primary"),
    ends("topics"),
    ends("lag"),
    ends("init 10.0.0.1 10.0.0.2 10.0.0.3"),
    ends("init --helm shop"),
    ends("init --renew {initialized}"),
    ends("config check {config}"),
    ends("config example"),
    ends("config path --config {config}"),
    ends("refill {three}"),
    ends("drain {three}"),
    ends("drain {three} --undo"),
    ends("lead node-0 {three}"),
    ends("may-stop --config {config} --replica-id 2 --timeout 60s"),
    ends("evict"),
    ends("evict {member}"),
    destroys("release {blocking} --yes"),
    ends("freeze {three}"),
    ends("freeze {three} --undo"),
    ends("backup new {three}"),
    destroys("backup {backup} {three}"),
    ends("backup {backup} --list"),
    runs_on("backup new {three} --every 1s", "generation"),
    ends("verify {backup}"),
    ends("verify {stopped}"),
    ends("restore {backup} --config {config} --replica-id 2 --data new --jumps first"),
    runs_on(
        "restore {backup} --config {config} --replica-id 2 --data new --follow",
        "the standby has",
    ),
    ends("recover rejoin --data {stopped}"),
    ends("recover adopt --data {stopped}"),
    destroys("recover force-lead --data {stopped}"),
    destroys("recover accept-damage --data {stopped}"),
    destroys("recover root-password --data {stopped}"),
    ends("bench produce --address {tcp} --seconds 0.1 --warmup 0 --batch 1 --no-probes"),
    ends("bench consume --address {tcp} --seconds 0.1 --warmup 0 --fill 1 --no-probes"),
    ends("bench produce-consume --address {tcp} --seconds 0.1 --warmup 0 --batch 1 --no-probes"),
    ends("bench latency --address {tcp} --seconds 0.1 --warmup 0 --batch 1 --no-probes"),
    ends("bench topology --address {tcp} --streams 1 --connections 1 --clean"),
    takes_minutes("bench table"),
    takes_minutes("bench scaling"),
    takes_minutes("bench protocols"),
    ends("inspect {config}"),
    ends("completions bash"),
];
