//! Backups in a bucket: what works as in a folder, and the settings that lead there.

use std::fs;
use std::net::TcpListener;
use std::path::Path;

use super::mock_s3::{Fault, MockS3, SECRET};
use super::site::{Site, TOPICS, assert_says, ends_with, files, program, succeeds};
use crate::support::TestFolder;
use crate::support::web_tls::{Authority, Certificate};

pub(crate) fn place() -> &'static Path {
    Path::new("s3://bucket/prod")
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_bucket_takes_a_backup_and_gives_it_back() {
    let (mut site, s3, work) = (Site::with_topics(1), MockS3::start(), TestFolder::new());
    let prefix = "a b/größe+&<%41?#/";
    let url = format!("s3://bucket/{prefix}");
    let place = Path::new(&url);
    site.send_to_all(3, 10);
    site.store_offset(TOPICS[0], 1);
    let told = succeeds(s3.serves(site.backup(place)).current_dir(work.path()));
    assert_says(&told, "Backing up: 100%");
    assert_says(&told, "in s3://bucket/a b/größe+&<%41?# is complete");
    assert_eq!(fs::read_dir(work.path()).unwrap().count(), 0);
    let served = std::mem::take(&mut s3.state().served);
    let mut puts = served.iter().filter(|(method, _)| method == "PUT");
    let last = puts.rfind(|(_, key)| !key.contains("/leases/"));
    assert_eq!(last.unwrap().1, format!("{prefix}backup.manifest"));
    assert_eq!(s3.keys("/leases/"), [""; 0]);

    // A reader writes only the record of a restore.
    succeeds(&mut s3.serves(program("verify", place)));
    let content = site.content(0);
    Site::restored_with(1, place, |restore| s3.configure(restore)).assert_holds(&content);
    let is_allowed =
        |(method, key): &(String, String)| method == "GET" || key.contains("/restores/");
    assert!(s3.state().served.iter().all(is_allowed));

    s3.state().served.clear();
    let told = succeeds(s3.serves(site.backup(place)).arg("--quick"));
    assert_says(&told, "this run: 0 B");
    let served = std::mem::take(&mut s3.state().served);
    assert!(!served.iter().any(|(_, key)| key.ends_with(".batches")));

    let chunks = s3.keys(".batches");
    s3.state().objects.get_mut(&chunks[0]).unwrap().0[300] ^= 1;
    s3.state().objects.remove(&chunks[1]);
    let told = ends_with(3, &mut s3.serves(program("verify", place)));
    assert_says(&told, "has 2 problems");
    let told = succeeds(&mut s3.serves(site.backup(place)));
    assert_eq!(told.matches("copying it again").count(), 2, "{told}");

    // Its objects are the files of a folder.
    for (key, (bytes, _)) in &s3.state().objects {
        let path = work.path().join(key.strip_prefix(prefix).unwrap());
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
    succeeds(&mut program("verify", work.path()));
    assert_says(&succeeds(&mut site.backup(work.path())), "this run: 0 B");
}

#[test]
#[ignore = "timed: scripts/test-thorough"]
fn the_chunks_of_one_partition_travel_at_once() {
    let (mut site, s3) = (Site::with_topics(1), MockS3::start());
    site.send((TOPICS[1], 0), 20, 900_000);
    for (method, command) in [
        ("PUT", site.backup(place())),
        ("GET", program("verify", place())),
    ] {
        s3.inject(move |request| {
            if request.is(method, ".batches") {
                Fault::Hold
            } else {
                Fault::None
            }
        });
        let mut command = s3.serves(command);
        let run = std::thread::spawn(move || succeeds(&mut command));
        s3.wait_held(2);
        s3.release();
        run.join().expect("the command succeeds");
    }
    assert_eq!(s3.keys(".batches").len(), 2);
}

#[test]
fn no_url_is_taken_for_a_folder() {
    let (site, s3, work) = (Site::new(1), MockS3::start(), TestFolder::new());
    for url in [
        "gs://bucket/prod",
        "file:///backups",
        "ssh+git://host/prod",
        "s3:/bucket/prod",
        "s3:bucket",
        "s3://",
        "s3:///prod",
        "s3://key:secret@bucket/prod",
        "s3://bucket//prod",
        "s3://bucket/a/../prod",
    ] {
        let url = Path::new(url);
        for command in [
            site.backup(url),
            site.restore(0, url),
            program("verify", url),
        ] {
            let told = ends_with(1, s3.serves(command).current_dir(work.path()));
            assert_says(&told, "is not a place for a backup");
        }
    }
    assert!(files(work.path()).is_empty() && s3.state().served.is_empty());
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn wrong_settings_are_named_at_once() {
    let (site, s3) = (Site::with_topics(1), MockS3::start());
    // Nothing is repeated for this long.
    let backup = |url: &str| {
        let mut command = s3.serves(site.backup(Path::new(url)));
        command.args(["--timeout", "1h"]);
        command
    };
    for (variable, value, expected) in [
        ("AWS_ACCESS_KEY_ID", "other", "403, InvalidAccessKeyId"),
        ("AWS_ACCESS_KEY_ID", "", "set both AWS_ACCESS_KEY_ID and"),
        ("AWS_SESSION_TOKEN", "other", "403"),
        ("AWS_REGION", "a/b", "is not a region"),
        ("AWS_ENDPOINT_URL_S3", "127.0.0.1:1", "must have the form"),
        ("AWS_CA_BUNDLE", "/dev/null", "holds no certificate"),
        ("AWS_S3_ADDRESSING_STYLE", "other", "auto, path or virtual"),
    ] {
        let told = ends_with(1, backup("s3://bucket").env(variable, value));
        assert_says(&told, expected);
        assert!(!told.contains(SECRET) && !told.contains("X-Amz"), "{told}");
        assert!(
            told.lines().count() == 1 && !told.contains('\u{9b}'),
            "{told}"
        );
    }
    let no_keys = [("AWS_ACCESS_KEY_ID", ""), ("AWS_SECRET_ACCESS_KEY", "")];
    let told = ends_with(1, backup("s3://bucket").envs(no_keys));
    assert_says(&told, "a bucket needs AWS_ACCESS_KEY_ID");
    assert_says(&ends_with(1, &mut backup("s3://other")), "NoSuchBucket");
    let told = ends_with(1, &mut s3.serves(program("verify", place())));
    assert_says(&told, "holds no backup");

    let object = (b"mine".to_vec(), 0);
    s3.state().objects.insert("production/a".into(), object);
    s3.state().objects.insert("prod/".into(), (Vec::new(), 0));
    for url in ["s3://bucket", "s3://bucket/production"] {
        assert_says(&ends_with(1, &mut backup(url)), "not a backup");
    }
    assert_eq!(s3.keys("").len(), 2);
    succeeds(&mut backup("s3://bucket/prod"));
    assert_eq!(s3.keys("production/"), ["production/a"]);

    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", silent.local_addr().unwrap());
    let mut verify = s3.serves(program("verify", place()));
    verify.env("AWS_ENDPOINT_URL", url);
    let told = ends_with(1, verify.args(["--timeout", "300ms"]));
    assert_says(&told, "timeout");
}

#[test]
fn https_trusts_the_named_authority_only() {
    let site = Site::with_topics(1);
    let folder = site.cluster.folder();
    let authority = Authority::new(folder);
    let certificate = Certificate::issue(folder, "store", "127.0.0.1", 1, Some(&authority));
    let s3 = MockS3::with_tls(&certificate);
    let mut backup = s3.serves(site.backup(place()));
    backup.args(["--timeout", "1h"]);
    assert_says(&ends_with(1, &mut backup), "certificate");
    succeeds(backup.env("AWS_CA_BUNDLE", &authority.cert));
}

/// `openssl req -x509` marks such a certificate as an authority.
#[test]
#[ignore = "timed: scripts/test-thorough"]
fn a_self_signed_store_is_trusted_under_its_name_until_it_expires() {
    let site = Site::with_topics(1);
    let other = Certificate::new(site.cluster.folder(), "other");
    for (host, year, code, expected) in [
        ("127.0.0.1", 2999, 0, "is complete"),
        ("store.test", 2999, 1, "not valid for name"),
        ("127.0.0.1", 2001, 1, "expired"),
    ] {
        let mut params = rcgen::CertificateParams::new([host.to_owned()]).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        let key = rcgen::KeyPair::generate().unwrap();
        let own = Certificate::new(site.cluster.folder(), "store");
        fs::write(&own.cert, params.self_signed(&key).unwrap().pem()).unwrap();
        fs::write(&own.key, key.serialize_pem()).unwrap();
        let s3 = MockS3::with_tls(&own);
        let mut backup = s3.serves(site.backup(place()));
        assert_says(
            &ends_with(code, backup.env("AWS_CA_BUNDLE", &own.cert)),
            expected,
        );
        assert_says(
            &ends_with(1, backup.env("AWS_CA_BUNDLE", &other.cert)),
            "certificate",
        );
    }
}
