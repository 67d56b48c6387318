//! Output into a regular file is on disk before a group moves past it, or the command exits.

use std::fs::{self, File};

use super::site::{Site, assert_fails, numbers, printed};
use crate::backup::power::Power;
use crate::support::background::KillOnDrop;
use crate::support::deployment::LIMIT;
use crate::support::files::compile_library;
use crate::support::{TestFolder, ensure, wait_until};

#[test]
fn a_power_cut_of_the_reader_keeps_what_was_passed_or_reported() {
    let (site, power, folder) = (Site::start(1), Power::new(), TestFolder::new());
    site.produce("s t --create", numbers(0..5));
    let into = |name: &str, words: &str| {
        let mut command = site.command(words);
        let file = File::create(folder.path().join(name)).unwrap();
        command.envs(power.variables(folder.path())).stdout(file);
        command
    };
    let after_cut = |name: &str| {
        power.cut(folder.path());
        fs::read_to_string(folder.path().join(name)).unwrap()
    };
    for (group, flags, expected) in [
        ("member", "", numbers(0..5)),
        ("worker", " --exec cat", "01234".to_owned()),
    ] {
        let words = format!("consume s t --follow --group {group}{flags}");
        let reader = KillOnDrop(into(group, &words).spawn().unwrap());
        wait_until("the last offset", LIMIT, || {
            let lags = site.json("lag s t");
            let mut rows = lags["consumers"].as_array().unwrap().iter();
            ensure(
                rows.any(|it| it["consumer"] == group && it["lag"] == 0),
                &lags,
            )
        });
        drop(reader);
        assert_eq!(after_cut(group), expected);
    }
    printed(into("dump", "consume s t").output().unwrap());
    assert_eq!(after_cut("dump"), numbers(0..5));
    printed(into("token", "token create saved").output().unwrap());
    site.run(&format!("topic list --token={}", after_cut("token").trim()));
}

#[test]
fn a_failed_sync_stores_no_offset() {
    let (site, folder) = (Site::start(1), TestFolder::new());
    let library = folder.path().join("failing.so");
    compile_library("commands/failing.c", &library);
    site.produce("s t --create", numbers(0..5));
    for words in [
        "consume s t --group g",
        "consume s t --group g --exec cat",
        "export",
    ] {
        let mut command = site.command(words);
        command.env("LD_PRELOAD", &library).env("FAILING", "sync");
        command.stdout(File::create(folder.path().join("output")).unwrap());
        assert_fails(command.output().unwrap(), 1, "Input/output error");
    }
    assert_eq!(site.run("consume s t --group g"), numbers(0..5));
}
