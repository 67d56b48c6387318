//! Temporary keys for a bucket, from STS and from a container's credentials endpoint. Every
//! endpoint is the mock on loopback.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use super::bucket::place;
use super::feeds::{feed, impatient, wait_idle};
use super::mock_s3::{Fault, MockS3, SECRET};
use super::site::{Site, assert_says, ends_with, program, succeeds};
use crate::support::TestFolder;

const TOKEN: &str = "first.token";
/// What `verify` says of an empty bucket once the store has accepted its keys.
const ACCEPTED: &str = "holds no backup";

#[derive(Clone, Copy)]
enum Source {
    WebIdentity,
    PodIdentity,
}

use Source::{PodIdentity, WebIdentity};

/// A store that issues keys for the token in a file.
struct Cloud {
    source: Source,
    s3: MockS3,
    folder: TestFolder,
}

impl Cloud {
    fn new(source: Source) -> Self {
        let cloud = Self {
            source,
            s3: MockS3::start(),
            folder: TestFolder::new(),
        };
        cloud.rotate(TOKEN);
        cloud
    }

    fn token_file(&self) -> PathBuf {
        self.folder.path().join("token")
    }

    fn token_variable(&self) -> &'static str {
        match self.source {
            WebIdentity => "AWS_WEB_IDENTITY_TOKEN_FILE",
            PodIdentity => "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
        }
    }

    fn rotate(&self, token: &str) {
        fs::write(self.token_file(), format!("{token}\n")).unwrap();
        self.s3.state().web_token = token.to_owned();
    }

    fn serves(&self, command: Command) -> Command {
        let mut command = self.s3.serves(command);
        command.env_remove("AWS_ACCESS_KEY_ID");
        command.env_remove("AWS_SECRET_ACCESS_KEY");
        command.env(self.token_variable(), self.token_file());
        let url = self.s3.credentials_url();
        match self.source {
            WebIdentity => command.env("AWS_ROLE_ARN", "the-role"),
            PodIdentity => command.env("AWS_CONTAINER_CREDENTIALS_FULL_URI", url),
        };
        command
    }

    /// Its timeout is so long that an error shows that the command did not wait for it.
    fn verify(&self) -> Command {
        let mut verify = self.serves(program("verify", place()));
        verify.args(["--timeout", "1h"]);
        verify
    }

    /// Gives the next `count` requests for keys this fault. The result counts all of them.
    fn refuse(&self, count: usize, fault: Fault) -> Arc<AtomicUsize> {
        let asked = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&asked);
        self.s3.inject(move |request| {
            if request.asks_for_keys() && counter.fetch_add(1, Ordering::Relaxed) < count {
                fault
            } else {
                Fault::None
            }
        });
        asked
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_request_for_keys_is_repeated_unless_the_refusal_is_final() {
    for (source, fault, is_repeated) in [
        (
            WebIdentity,
            Fault::Status(400, "InvalidIdentityToken"),
            true,
        ),
        (
            WebIdentity,
            Fault::Status(400, "ExpiredTokenException"),
            true,
        ),
        (
            WebIdentity,
            Fault::Status(400, "IDPCommunicationError"),
            true,
        ),
        (WebIdentity, Fault::Status(400, "ThrottlingException"), true),
        (
            WebIdentity,
            Fault::Status(400, "RequestLimitExceeded"),
            true,
        ),
        (WebIdentity, Fault::Status(403, "AccessDenied"), false),
        (PodIdentity, Fault::Plain(400), true),
        (PodIdentity, Fault::Plain(429), true),
        (PodIdentity, Fault::Plain(500), true),
        (PodIdentity, Fault::Plain(200), true),
        (PodIdentity, Fault::CutAnswer, true),
        (PodIdentity, Fault::Plain(307), false),
        (PodIdentity, Fault::Status(403, "AccessDenied"), false),
    ] {
        let cloud = Cloud::new(source);
        let asked = cloud.refuse(2, fault);
        let told = ends_with(1, &mut cloud.verify());
        assert_eq!(told.contains(ACCEPTED), is_repeated, "{told}");
        let expected = if is_repeated { 3 } else { 1 };
        assert_eq!(asked.load(Ordering::Relaxed), expected, "{told}");
    }
}

#[test]
fn a_container_sends_the_token_of_its_file_or_else_of_its_variable() {
    const VARIABLE: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN";
    let cloud = Cloud::new(PodIdentity);
    let mut verify = cloud.verify();
    assert_says(&ends_with(1, verify.env(VARIABLE, "other")), ACCEPTED);
    verify.env_remove(cloud.token_variable());
    assert_says(&ends_with(1, verify.env(VARIABLE, TOKEN)), ACCEPTED);
    let told = ends_with(1, verify.env(VARIABLE, format!("{TOKEN}\r\nhost: a")));
    assert_says(&told, "has a line break");
    assert!(!told.contains(TOKEN), "{told}");
    cloud.s3.state().web_token.clear();
    assert_says(&ends_with(1, verify.env_remove(VARIABLE)), ACCEPTED);
    verify.env_remove("AWS_CONTAINER_CREDENTIALS_FULL_URI");
    assert_says(&ends_with(1, &mut verify), "EKS Pod Identity");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_wrong_token_is_named_long_before_the_timeout() {
    thread::scope(|scope| {
        for source in [WebIdentity, PodIdentity] {
            scope.spawn(move || {
                let cloud = Cloud::new(source);
                cloud.s3.state().web_token = "other".into();
                let told = ends_with(1, &mut cloud.verify());
                assert_says(&told, "the server answers 400, Invalid");
                assert!(!told.contains(TOKEN) && !told.contains(SECRET), "{told}");
                fs::write(cloud.token_file(), "\n").unwrap();
                assert_says(&ends_with(1, &mut cloud.verify()), "the file is empty");
                fs::remove_file(cloud.token_file()).unwrap();
                assert_says(&ends_with(1, &mut cloud.verify()), cloud.token_variable());
            });
        }
    });
}

#[test]
#[ignore = "timed: scripts/test-thorough"]
fn the_token_is_exchanged_again_when_its_keys_expire() {
    let mut site = Site::with_topics(1);
    site.send_to_all(1, 10);
    for source in [WebIdentity, PodIdentity] {
        let cloud = Cloud::new(source);
        let (s3, mut backup) = (&cloud.s3, cloud.serves(site.backup(place())));
        s3.fail(("PUT", ".snapshot"), 1, Fault::Hold);
        let run = thread::spawn(move || succeeds(&mut backup));
        s3.wait_held(1);
        assert_eq!(s3.state().sessions, 1);
        cloud.rotate("second.token");
        s3.state().sessions += 1;
        s3.release();
        run.join().expect("the backup succeeds");
        assert_eq!(s3.state().sessions, 3);
        succeeds(&mut cloud.verify());
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn keys_are_renewed_early_and_stay_in_use_while_that_fails_or_hangs() {
    const SECONDS: u64 = 16;
    let run = |source, fault, renewals: usize, sessions, warnings| {
        let cloud = Cloud::new(source);
        cloud.s3.state().session_seconds = Some(SECONDS as i64);
        let (mut asked, mut is_first, mut has_renewals) = (0, true, false);
        cloud.s3.inject(move |request| {
            if request.asks_for_keys() {
                asked += 1;
                return if asked > 1 { fault } else { Fault::None };
            }
            if std::mem::take(&mut is_first) {
                thread::sleep(Duration::from_secs(SECONDS / 2));
            }
            // The store is busy until a request has been signed after the renewals.
            if std::mem::replace(&mut has_renewals, asked > renewals) {
                Fault::None
            } else {
                Fault::Plain(503)
            }
        });
        let told = ends_with(1, &mut cloud.verify());
        assert_says(&told, ACCEPTED);
        assert_eq!(cloud.s3.state().sessions, sessions, "{told}");
        assert_eq!(told.matches("the old keys").count(), warnings, "{told}");
    };
    thread::scope(|scope| {
        scope.spawn(|| run(WebIdentity, Fault::None, 1, 2, 0));
        scope.spawn(|| run(WebIdentity, Fault::Status(403, "AccessDenied"), 2, 1, 1));
        scope.spawn(|| run(PodIdentity, Fault::Hold, 1, 1, 0));
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_feed_outlasts_a_token_that_is_refused_for_longer_than_its_timeout() {
    let (mut site, cloud) = (Site::with_topics(1), Cloud::new(WebIdentity));
    let mut feed = feed(cloud.serves(impatient(&mut site, place())), &[]);
    wait_idle(&cloud.s3);
    cloud.s3.state().web_token = "second.token".into();
    cloud.s3.state().sessions += 1;
    feed.wait_for("attempts have failed: cannot assume the role", 1);
    cloud.rotate("second.token");
    wait_idle(&cloud.s3);
}
