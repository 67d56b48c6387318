//! The pages that lead a reader to the code name only paths and tests that exist.

use super::{CRATES, read, report, root};

const PROTOCOL_PAGE: &str = "docs/replica-protocol.md";
const MAPS: &[&str] = &[
    "ARCHITECTURE.md",
    PROTOCOL_PAGE,
    "docs/development/data-path.md",
];

/// Returns the source files and folders that a page names in backticks.
fn paths(page: &str) -> Vec<String> {
    let text = page.replace("```", "");
    let quoted = text.split('`').skip(1).step_by(2);
    quoted
        .filter(|it| it.ends_with(".rs") || it.ends_with('/'))
        .map(str::to_owned)
        .collect()
}

/// Checks that `command` runs the integration test that it names. Cargo itself reports success
/// when a filter matches no test, or only an ignored one.
fn check_test_command(command: &str) -> Result<(), &'static str> {
    let words: Vec<&str> = command.split_whitespace().collect();
    let [
        "cargo",
        "test",
        "--workspace",
        "--test",
        binary,
        test,
        flags @ ..,
    ] = &words[..]
    else {
        return Err("is not `cargo test --workspace --test BINARY MODULE::TEST`");
    };
    let target = format!("[[test]]\nname = \"{binary}\"\n");
    let mut folders = CRATES.iter().map(|(name, ..)| root().join(name));
    let folder = folders
        .find(|folder| read(&folder.join("Cargo.toml")).contains(&target))
        .ok_or("names no test binary")?;
    let (module, name) = test.rsplit_once("::").ok_or("names no module")?;
    let file = folder.join(format!("tests/{}.rs", module.replace("::", "/")));
    if !file.is_file() {
        return Err("names no module");
    }
    let source = read(&file);
    let (before, _) = source
        .split_once(&format!("fn {name}()"))
        .ok_or("names no test")?;
    let attributes = before.rsplit("\n\n").next().unwrap_or_default();
    if !attributes.contains("#[test]") && !attributes.contains("#[tokio::test") {
        return Err("names no test");
    }
    if attributes.contains("#[ignore") && flags != ["--", "--include-ignored"] {
        return Err("skips its test without `-- --include-ignored`");
    }
    Ok(())
}

fn test_commands(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter(|line| line.starts_with("cargo test"))
}

#[test]
fn every_path_in_a_map_exists() {
    let mut problems = Vec::new();
    for page in MAPS {
        for path in paths(&read(&root().join(page))) {
            if !root().join(&path).exists() {
                problems.push(format!("{page}: no {path} below the repository's root"));
            }
        }
    }
    report(&problems);
}

#[test]
fn every_part_of_the_protocol_names_its_code_and_a_test_that_runs() {
    let page = read(&root().join(PROTOCOL_PAGE));
    let mut problems = Vec::new();
    for section in page.split("\n## ").skip(1) {
        if paths(section).is_empty() || test_commands(section).next().is_none() {
            let heading = section.lines().next().unwrap_or_default();
            problems.push(format!("{heading}: lacks a path or a test"));
        }
    }
    for command in test_commands(&page) {
        if let Err(problem) = check_test_command(command) {
            problems.push(format!("{command}: {problem}"));
        }
    }
    report(&problems);
}

/// The tables name functions and tests like this: `a`, `Type::b` in `path.rs`.
#[test]
fn every_function_and_test_in_the_tables_is_in_its_file() {
    let page = read(&root().join(PROTOCOL_PAGE));
    let rows = page.lines().filter(|line| line.starts_with("| "));
    let (mut problems, mut count) = (Vec::new(), 0);
    for cell in rows.flat_map(|row| row.split(" | ").skip(1)) {
        let mut names = Vec::new();
        for word in cell.split('`').skip(1).step_by(2) {
            if !word.ends_with(".rs") {
                names.extend(word.rsplit("::").next());
                continue;
            }
            let source = read(&root().join(word));
            for name in names.drain(..) {
                count += 1;
                let forms = ["fn {}(", "fn {}<", "const {}:"].map(|it| it.replace("{}", name));
                if !forms.iter().any(|form| source.contains(form)) {
                    problems.push(format!("{word} defines no `{name}`"));
                }
            }
        }
    }
    assert!(count > 100, "the tables have another form");
    report(&problems);
}

#[test]
fn a_command_that_would_run_no_test_is_found() {
    let runs = |rest: &str| check_test_command(&format!("cargo test --workspace --test {rest}"));
    let slow = "server mesh::crossed::crossed_links_are_closed_and_dialed_again";
    assert_eq!(runs(&format!("{slow} -- --include-ignored")), Ok(()));
    for wrong in [
        slow,
        "nowhere tidy::maps::every_path_in_a_map_exists",
        "server tidy::nowhere::every_path_in_a_map_exists",
        "server tidy::maps::nowhere",
        "server tidy::root",
        "server",
    ] {
        assert!(runs(wrong).is_err(), "{wrong}");
    }
}
