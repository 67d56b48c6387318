//! Password hashing on threads of its own.
//!
//! Argon2id is slow and memory-intensive on purpose. One login must not stop the node's loop, and a
//! thousand logins must not take a thousand times its memory: the work goes through a bounded queue
//! to a few threads.

use std::io;
use std::thread;
use std::time::{Duration, Instant};

use argon2::{Argon2, Params, PasswordHash, PasswordHasher as _, PasswordVerifier as _};
use crossbeam::channel;

use crate::core::{Input, Job, JobResult};
use crate::driver::os::mailbox::Post;
use crate::driver::os::platform;

/// Jobs that may wait. A right password waits behind all the wrong ones, so the queue is short: a
/// job that does not fit is refused at once, and its client retries.
pub(crate) const QUEUE_CAPACITY: usize = 256;
/// Hashes in each [`PERIOD`] that a thread computes at the priority of the node. At a low one,
/// other programs on a busy machine would starve every login.
const PROMPT_HASHES: usize = 4;
const PERIOD: Duration = Duration::from_secs(1);
/// Added to the niceness for all further hashes: a client that guesses passwords takes little more
/// than the time that the node's loop leaves.
const NICENESS: i32 = 10;
/// Hashes computed side by side; each takes 19 MiB.
const THREADS: usize = 2;
/// A thread keeps the memory of a hash for this long, so that a burst of logins reuses it.
const LINGER: Duration = Duration::from_millis(500);
/// Verified when a user does not exist, so that the answer takes as long. No password has it.
const DUMMY: &str = "$argon2id$v=19$m=19456,t=2,p=1$AAAAAAAAAAAAAAAAAAAAAA\
    $AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";

/// Asked just before a job runs: false when its client has gone.
pub(crate) type IsWanted = Box<dyn FnOnce() -> bool + Send>;

type Queued = (u64, Job, IsWanted);

/// The queue to the hashing threads.
#[derive(Debug, Clone)]
pub(crate) struct Passwords {
    jobs: channel::Sender<Queued>,
}

impl Passwords {
    /// Starts the threads; answers go to `answers`.
    pub(crate) fn start(answers: &Post<Input>) -> io::Result<Self> {
        let (sender, jobs) = channel::bounded::<Queued>(QUEUE_CAPACITY);
        for index in 0..THREADS {
            let worker = Worker {
                name: format!("password-{index}"),
                jobs: jobs.clone(),
                answers: answers.clone(),
            };
            worker.thread().spawn(move || worker.serve(PERIOD))?;
        }
        Ok(Self { jobs: sender })
    }

    /// Queues a job; false when too many wait.
    pub(crate) fn submit(&self, token: u64, job: Job, is_wanted: IsWanted) -> bool {
        self.jobs.try_send((token, job, is_wanted)).is_ok()
    }
}

/// Whether a stored hash has all its parts, unlike one from a file that was cut.
pub(super) fn is_whole_hash(text: &str) -> bool {
    let output = PasswordHash::new(text).ok().and_then(|hash| hash.hash);
    text.starts_with("$argon2") && output.is_some_and(|it| it.len() >= Params::DEFAULT_OUTPUT_LEN)
}

/// Computes one hash at a time.
struct Worker {
    name: String,
    jobs: channel::Receiver<Queued>,
    answers: Post<Input>,
}

impl Worker {
    fn thread(&self) -> thread::Builder {
        thread::Builder::new().name(self.name.clone())
    }

    fn serve(&self, period: Duration) {
        let release_and_wait = |_| {
            mimalloc::collect(true);
            self.jobs.recv()
        };
        let mut period_end = Instant::now();
        let mut hashes = 0;
        while let Ok(queued) = self.jobs.recv_timeout(LINGER).or_else(release_and_wait) {
            if Instant::now() >= period_end {
                period_end = Instant::now() + period;
                hashes = 0;
            }
            self.answer(queued);
            hashes += 1;
            if hashes == PROMPT_HASHES {
                // A thread cannot raise its priority again, so another one lowers its own.
                thread::scope(|scope| {
                    let serve = || self.serve_at_low_priority(period_end);
                    if let Err(error) = self.thread().spawn_scoped(scope, serve) {
                        tracing::debug!(%error, "password threads keep their priority");
                    }
                });
            }
        }
    }

    fn serve_at_low_priority(&self, until: Instant) {
        if let Err(error) = platform::lower_thread_priority(NICENESS) {
            tracing::debug!(%error, "password threads keep their priority");
        }
        while Instant::now() < until
            && let Ok(queued) = self.jobs.recv_deadline(until)
        {
            self.answer(queued);
        }
        mimalloc::collect(true);
    }

    fn answer(&self, (token, job, is_wanted): Queued) {
        let result = if is_wanted() {
            run(job)
        } else {
            JobResult::Failed
        };
        self.answers.post(Input::JobDone(token, result));
    }
}

fn run(job: Job) -> JobResult {
    match job {
        Job::VerifyPassword(password, hash) => {
            let matches = verify(hash.as_deref().unwrap_or(DUMMY), &password);
            JobResult::Verified(hash.filter(|_| matches))
        }
        Job::HashPassword(password) => hash(&password).map_or(JobResult::Failed, JobResult::Text),
        _ => JobResult::Failed,
    }
}

fn verify(phc: &str, password: &str) -> bool {
    PasswordHash::new(phc).is_ok_and(|parsed| {
        Argon2::default()
            .verify_password(password.as_bytes(), &parsed)
            .is_ok()
    })
}

/// An Argon2id PHC string with a random salt; `None` when the system has no randomness.
pub(crate) fn hash(password: &str) -> Option<String> {
    let hash = Argon2::default().hash_password(password.as_bytes()).ok()?;
    Some(hash.to_string())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::driver::os::{mailbox, runtime};

    #[test]
    fn right_wrong_and_unknown_are_told_apart() {
        let (sender, answers) = mailbox::unbounded(&Arc::default());
        let passwords = Passwords::start(&sender).unwrap();
        let stored: Arc<str> = hash("secret").unwrap().into();
        assert!(stored.starts_with("$argon2id$"));
        let jobs = [
            (Some(stored.clone()), "secret", true),
            (Some(stored), "Secret", false),
            (None, "secret", false),
        ];
        for (index, (hash, password, wanted)) in jobs.into_iter().enumerate() {
            let job = Job::VerifyPassword(password.to_owned(), hash);
            assert!(passwords.submit(index as u64, job, Box::new(|| true)));
            let Ok(Input::JobDone(token, JobResult::Verified(hash))) =
                runtime::block_on(answers.recv())
            else {
                panic!("no verdict");
            };
            assert_eq!((token, hash.is_some()), (index as u64, wanted));
        }
    }

    #[test]
    fn only_a_flood_is_hashed_at_a_low_priority() {
        let niceness = || rustix::process::getpriority_process(None).unwrap();
        let (answers, _unread) = mailbox::unbounded(&Arc::default());
        let (queue, jobs) = channel::unbounded::<Queued>();
        let (note, noted) = channel::unbounded();
        for _ in 0..=PROMPT_HASHES {
            let note = note.clone();
            let is_wanted = Box::new(move || note.send(niceness()).is_ok());
            queue
                .send((0, Job::HashPassword("x".into()), is_wanted))
                .unwrap();
        }
        drop(queue);
        let name = "password".into();
        Worker {
            name,
            jobs,
            answers,
        }
        .serve(Duration::from_secs(3_600));
        let mut expected = vec![niceness(); PROMPT_HASHES];
        expected.push((niceness() + NICENESS).min(19));
        assert_eq!(noted.try_iter().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn an_unknown_user_costs_as_much_as_a_known_one() {
        let cost = |phc: &str| {
            let parsed = PasswordHash::new(phc).unwrap();
            let params = argon2::Params::try_from(&parsed).unwrap();
            let salt = parsed.salt.unwrap().len();
            (parsed.algorithm.to_string(), parsed.version, params, salt)
        };
        assert_eq!(cost(DUMMY), cost(&hash("secret").unwrap()));
    }

    #[test]
    fn a_stored_text_that_is_no_hash_never_matches() {
        assert!(!verify("", "x"));
        assert!(!verify("plain", "plain"));
    }
}
