//! Tests share the machine, since they mostly wait for timers. One that compares two rates takes
//! all of it, because a neighbour would slow only one of them.

use std::thread::{self, ThreadId};

use parking_lot::{Condvar, Mutex};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

struct Users {
    shares: usize,
    /// The test that has the machine to itself.
    owner: Option<ThreadId>,
}

static USERS: Mutex<Users> = Mutex::new(Users {
    shares: 0,
    owner: None,
});
static RELEASED: Condvar = Condvar::new();

/// The right to run nodes, until dropped.
#[derive(Debug)]
pub(crate) struct Share(());

/// Passes tests that wait in [`alone`], so those run last and one test may hold several shares.
pub(crate) fn share() -> Share {
    // All tests have their sockets in this one process.
    let maximum = getrlimit(Resource::Nofile).maximum;
    let current = maximum;
    setrlimit(Resource::Nofile, Rlimit { current, maximum }).expect("the hard limit");

    let caller = thread::current().id();
    let mut users = USERS.lock();
    RELEASED.wait_while(&mut users, |users| {
        users.owner.is_some_and(|owner| owner != caller)
    });
    users.shares += 1;
    Share(())
}

impl Drop for Share {
    fn drop(&mut self) {
        USERS.lock().shares -= 1;
        RELEASED.notify_all();
    }
}

/// Only the thread that holds this gets shares.
#[derive(Debug)]
pub(crate) struct Alone(());

/// Waits until no other test runs nodes. The caller must hold no share yet.
pub(crate) fn alone() -> Alone {
    let mut users = USERS.lock();
    RELEASED.wait_while(&mut users, |users| {
        users.shares > 0 || users.owner.is_some()
    });
    users.owner = Some(thread::current().id());
    Alone(())
}

impl Drop for Alone {
    fn drop(&mut self) {
        USERS.lock().owner = None;
        RELEASED.notify_all();
    }
}
