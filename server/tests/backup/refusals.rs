//! What `backup` and `restore` refuse, and who may read what they write.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use serde_json::json;

use super::compressed::FORMS;
use super::site::{
    Site, TOPICS, assert_says, ends_with, files, flip, interrupt, program, succeeds,
};
use crate::support::TestFolder;
use crate::support::web::{self, WebRequest};
use crate::support::web_tls::Certificate;

pub(super) fn assert_private(folder: &Path) {
    for path in files(folder).into_keys() {
        for path in path.ancestors().take_while(|it| it.starts_with(folder)) {
            let mode = fs::metadata(path).expect("a file").permissions().mode();
            assert_eq!(mode & 0o077, 0, "{}", path.display());
        }
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn only_an_administrator_takes_a_backup() {
    let mut site = Site::with_topics(1);
    let backup = site.path("backup");
    let mut anonymous = site.backup(&backup);
    anonymous.env_remove("BIPLANE_PASSWORD");
    assert_says(&ends_with(1, &mut anonymous), "BIPLANE_PASSWORD");
    for variable in ["BIPLANE_PASSWORD", "BIPLANE_TOKEN"] {
        let told = ends_with(1, site.backup(&backup).env(variable, "not-this-one"));
        assert_says(&told, "refuses the credentials");
        assert!(!told.contains("not-this-one"), "{told}");
    }
    let login = |name| [("BIPLANE_USERNAME", name), ("BIPLANE_PASSWORD", "secret")];
    for lacks in ["manage_servers", "manage_users", "manage_streams"] {
        site.create_user(lacks, |flag| flag != lacks);
        let told = ends_with(1, site.backup(&backup).envs(login(lacks)));
        assert_says(&told, "needs an administrator");
    }
    assert!(!backup.exists());

    let address = site.cluster.ports(0).http.address;
    let ask = |method, target, bearer: Option<&str>, body: serde_json::Value| {
        let body = body.to_string();
        let request = WebRequest::new(method, target, bearer).with_json(&body);
        web::send(address, &request).expect("an answer")
    };
    let user = json!({ "username": "manage_users", "password": "secret" });
    let answer = ask("POST", "/users/login", None, user).json();
    let bearer = answer["access_token"]["token"].as_str();
    let partition =
        json!({ "group": 0, "created_revision": 1, "created_at": 1, "purge_generation": 0 });
    let query = json!({
        "op": 0, "partitions": [], "partition": partition, "view": 0, "from": 0, "bytes": 1,
    });
    let routes = [("GET", "/backup/metadata"), ("POST", "/backup/survey")];
    for (method, target) in routes
        .into_iter()
        .chain([("POST", "/backup/batches"), ("POST", "/backup/completion")])
    {
        let status = |bearer| ask(method, target, bearer, query.clone()).status;
        assert_eq!((status(None), status(bearer)), (401, 403), "{target}");
    }

    site.create_user("second", |flag| flag.starts_with("manage"));
    succeeds(site.backup(&backup).envs(login("second")));
    site.cluster.issue_access_token(0);
    let token = site.cluster.access_token();
    succeeds(anonymous.env("BIPLANE_TOKEN", token));

    let told = ends_with(1, &mut site.backup(&site.cluster.data(0)));
    assert_says(&told, "files that are not a backup");
    site.cluster.kill(&[0]);
    assert_says(&ends_with(1, &mut site.backup(&backup)), "does not answer");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_backup_works_over_tls_with_the_right_certificate_only() {
    let mut site = Site::with_topics(1);
    site.send_to_all(3, 10);
    let (content, backup) = (site.content(0), site.path("backup"));
    site.cluster.stop_all();
    let [own, other] = ["own", "other"].map(|it| Certificate::new(site.cluster.folder(), it));
    let config = fs::read_to_string(site.path("node-0.toml")).expect("a configuration");
    site.cluster
        .configure(0, &(config + own.section().as_str()));
    site.cluster.start(0);
    let address = site.cluster.ports(0).http.address;
    site.cluster.wait("TLS", |_| own.session(address, &[]));

    succeeds(site.backup(&backup).arg("--cert-file").arg(&own.cert));
    let told = ends_with(1, site.backup(&backup).arg("--cert-file").arg(&other.cert));
    assert_says(&told, "TLS");
    Site::restored(1, &backup).assert_holds(&content);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_backup_with_any_damaged_or_missing_file_is_refused() {
    FORMS.into_iter().for_each(damage_each_file);
}

fn damage_each_file(flags: &[&str]) {
    let mut site = Site::with_topics(1);
    site.send((TOPICS[1], 1), 3, 10);
    let (backup, target) = (site.path("backup"), Site::new(1));
    succeeds(site.backup(&backup).args(flags));
    assert_private(&backup);
    let assert_refused = |what: &str| {
        let listed = ends_with(3, &mut program("verify", &backup));
        let told = ends_with(1, &mut target.restore(0, &backup));
        assert!(
            told.contains("damaged") || told.contains("incomplete"),
            "{what}: {told}"
        );
        for name in ["metadata", "streams"] {
            assert!(!target.cluster.data(0).join(name).exists(), "{what}");
        }
        listed
    };
    for (path, bytes) in files(&backup).into_iter().filter(|it| !it.1.is_empty()) {
        let what = path.display().to_string();
        for position in [0, 15, 35, bytes.len() / 2, bytes.len() - 1] {
            flip(&path, position);
            let listed = assert_refused(&format!("{what} at {position}"));
            if what.contains(".batches") {
                assert_says(
                    &listed,
                    r#"topic "replicated", partition 1 (0/1/1), offsets 0 to 2"#,
                );
            }
            flip(&path, position);
        }
        for length in [0, bytes.len() / 3, bytes.len() + 1] {
            let mut changed = bytes.clone();
            changed.resize(length, 0);
            fs::write(&path, changed).expect("a file");
            assert_refused(&format!("{what} with {length} bytes"));
        }
        if what.contains(".batches") {
            // A reader that took all of this sparse file would run out of memory.
            let file = fs::File::options().write(true).open(&path).expect("a file");
            file.set_len(1 << 40).expect("a file");
            assert_says(&assert_refused(&format!("{what} with 1 TiB")), "more than");
        }
        fs::remove_file(&path).expect("a file");
        assert_refused(&format!("without {what}"));
        fs::write(&path, bytes).expect("a file");
    }
    succeeds(&mut target.restore(0, &backup));
    assert_private(&target.cluster.data(0));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_restore_overwrites_nothing_and_an_interrupted_one_does_not_start() {
    let mut site = Site::with_topics(1);
    site.send_to_all(3, 10);
    site.send((TOPICS[1], 0), 2, 300_000);
    let (content, backup) = (site.content(0), site.path("backup"));
    succeeds(&mut site.backup(&backup));
    assert_says(&ends_with(1, &mut site.restore(0, &backup)), "is not empty");
    site.cluster.stop_all();
    let data = site.cluster.data(0);
    let before = files(&data);
    assert_says(&ends_with(1, &mut site.restore(0, &backup)), "is not empty");
    assert!(files(&data) == before, "the data folder has changed");

    site.cluster.wipe(0);
    let empty = TestFolder::new();
    assert_says(
        &ends_with(1, &mut site.restore(0, empty.path())),
        "neither a backup",
    );
    interrupt(&site.restore(0, &backup));
    site.cluster.start(0);
    assert_eq!(site.cluster.wait_exit(0).code(), Some(1));
    assert_says(&site.cluster.log(0), "a restore was interrupted");
    assert_says(
        &ends_with(3, &mut program("verify", &data)),
        "interrupted restore",
    );

    succeeds(&mut site.restore(0, &backup));
    succeeds(&mut program("verify", &data));
    site.start();
    site.assert_holds(&content);
}
