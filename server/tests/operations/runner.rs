//! Chooses the variations of this run and runs several at once, with the command line and the
//! output of the standard test harness.
//!
//! Each run is a child process of this binary, so its output stays together.

use std::process::{Command, ExitCode, Stdio};
use std::sync::Mutex;
use std::thread;
use std::time::Instant;

use crate::support::{self, Random};
use crate::variation::{Variation, Varies};

/// Clusters at a time, unless `--test-threads` says otherwise.
const AT_ONCE: usize = 6;
/// Tells a child process which variation of which case it is.
const CHILD: &str = "--run-one";

/// A test with its variations.
pub(crate) struct Case {
    pub(crate) name: &'static str,
    pub(crate) varies: Varies,
    pub(crate) run: fn(Variation),
}

#[derive(Default)]
struct Options {
    filters: Vec<String>,
    skips: Vec<String>,
    exact: bool,
    list: bool,
    /// Only ignored tests are wanted, and there are none.
    ignored: bool,
    at_once: Option<usize>,
    child: Option<String>,
}

impl Options {
    fn parse() -> Self {
        let mut options = Self::default();
        let mut words = std::env::args().skip(1);
        while let Some(word) = words.next() {
            let (flag, inline) = word.split_once('=').unwrap_or((&word, ""));
            let mut value = || match inline {
                "" => words.next().expect("the flag has a value"),
                inline => inline.to_owned(),
            };
            match flag {
                "--exact" => options.exact = true,
                "--list" => options.list = true,
                "--ignored" => options.ignored = true,
                "--skip" => options.skips.push(value()),
                "--test-threads" => options.at_once = Some(value().parse().expect("a number")),
                "--format" | "--color" | "--logfile" | "-Z" => drop(value()),
                CHILD => options.child = Some(value()),
                _ if flag.starts_with('-') => {}
                _ => options.filters.push(word),
            }
        }
        options
    }

    fn selects(&self, name: &str) -> bool {
        let matches = |pattern: &String| match self.exact {
            true => name == pattern,
            false => name.contains(pattern),
        };
        let wanted = self.filters.is_empty() || self.filters.iter().any(matches);
        wanted && !self.ignored && !self.skips.iter().any(matches)
    }
}

fn name(case: &Case, variation: &Variation) -> String {
    match case.varies {
        Varies::Never => case.name.to_owned(),
        _ => format!("{}::{variation}", case.name),
    }
}

/// Variations of each case: `BIPLANE_VARIATIONS`, which is a number or `all`, else one.
fn sample_size() -> usize {
    match std::env::var("BIPLANE_VARIATIONS").as_deref() {
        Ok("all") => usize::MAX,
        Ok(text) => text.parse().expect("BIPLANE_VARIATIONS: a number or all"),
        Err(_) => 1,
    }
}

/// The names to run: of each case, a sample of the variations that the options select.
fn choose(cases: &[Case], options: &Options, seed: u64) -> Vec<String> {
    let mut chosen = Vec::new();
    for (index, case) in (0..).zip(cases) {
        let mut random = Random::new(seed ^ index << 48);
        let mut left = case.varies.all(seed);
        left.retain(|variation| options.selects(&name(case, variation)));
        let mut wanted = sample_size().min(left.len());
        while wanted > 0 {
            let at = random.between(0, left.len() as u64 - 1) as usize;
            // Five nodes have more variations than three, and cost more: draw them less often.
            if left[at].nodes == 3 || random.one_in(3) {
                chosen.push(name(case, &left.swap_remove(at)));
                wanted -= 1;
            }
        }
    }
    chosen
}

/// Runs one variation in a child process, and prints its output if it fails.
fn passes(name: &str, seed: u64) -> bool {
    let start = Instant::now();
    let output = Command::new(std::env::current_exe().expect("the path of this test"))
        .args([CHILD, name])
        .env("BIPLANE_TEST_SEED", seed.to_string())
        .stdin(Stdio::null())
        .output()
        .expect("the test starts");
    let seconds = start.elapsed().as_secs();
    if output.status.success() {
        println!("test {name} ... ok ({seconds} s)");
    } else {
        println!(
            "test {name} ... FAILED ({seconds} s)\n{}again with: BIPLANE_TEST_SEED={seed} \
             cargo test -p biplane-server --test operations {name}\n",
            support::dev_cluster::text(&output)
        );
    }
    output.status.success()
}

pub(crate) fn run(cases: &[Case]) -> ExitCode {
    let options = Options::parse();
    if let Some(wanted) = &options.child {
        let seed = support::seed(wanted);
        let find = |case: &'_ Case| {
            let mut all = case.varies.all(seed).into_iter();
            Some((case.run, all.find(|it| name(case, it) == *wanted)?))
        };
        let (run, variation) = cases.iter().find_map(find).expect("a known name");
        run(variation);
        return ExitCode::SUCCESS;
    }
    if options.list {
        for name in choose(cases, &options, 0) {
            println!("{name}: test");
        }
        return ExitCode::SUCCESS;
    }
    let seed = support::seed(&options.filters.join(" "));
    let names = choose(cases, &options, seed);
    println!("\nrunning {} tests", names.len());
    let start = Instant::now();
    let (queue, failed) = (Mutex::new(names.iter()), Mutex::new(Vec::new()));
    let next = || queue.lock().expect("not poisoned").next();
    thread::scope(|scope| {
        for _ in 0..options.at_once.unwrap_or(AT_ONCE) {
            scope.spawn(|| {
                while let Some(name) = next() {
                    if !passes(name, seed) {
                        failed.lock().expect("not poisoned").push(name);
                    }
                }
            });
        }
    });
    let failed = failed.into_inner().expect("not poisoned");
    for name in &failed {
        println!("failed: {name}");
    }
    println!(
        "\ntest result: {}. {} passed; {} failed; 0 ignored; 0 measured; 0 filtered out; \
         finished in {:.2}s\n",
        if failed.is_empty() { "ok" } else { "FAILED" },
        names.len() - failed.len(),
        failed.len(),
        start.elapsed().as_secs_f64()
    );
    ExitCode::from(u8::from(!failed.is_empty()))
}
