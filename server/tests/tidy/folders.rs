//! The order within a folder of the server: data below, handlers above, and no import circle.

use super::{code_of, folder_of, read, report, sources_of};

/// Each folder with its modules from the bottom up. A module imports only those before it. A name
/// with a capital is a type of the folder's own file, which the later modules extend.
const FOLDERS: &[(&str, &[&str])] = &[
    (
        "core::clients",
        &[
            // Data and conversions, which know no `Step`.
            "admission attempts claims delivery assignment_history in_flight unlocated_members",
            "route_views send_order request early_sends v12_logins token_uses on_behalf",
            "pending session expiring_tokens options v12_records codec reply work_requests leases",
            "step",
            // Handlers.
            "audit_events credentials resolve system members session_eviction frozen groups sends",
            "token_lifetime",
            "polls offsets purges metadata_reads metadata_writes read_state waiting_reads",
            "session_links login revoked_sessions receipts workers partition_replies",
            "traffic dispatch",
        ],
    ),
    (
        "core::agreement",
        &[
            // What all subjects share.
            "LOG_TARGET small_file report peers",
            // The subjects.
            "features history freeze settings disk_health leadership heartbeats incarnations clock",
            "conversions beside_iggy",
            "Agreement",
            // Operator commands, and the calls from the core.
            "commands routing",
        ],
    ),
];

/// The first segment of each path in `tree`, which begins like `a::b` or `{a, b::{c, d}}`.
fn first_segments(tree: &str) -> Vec<&str> {
    let word_at = |start: usize| {
        let mut words = tree[start..]
            .trim_start()
            .split(|letter: char| !letter.is_alphanumeric() && letter != '_');
        words.next().filter(|word| !word.is_empty())
    };
    let mut found = Vec::from_iter(word_at(0));
    let mut depth = 0;
    for (index, letter) in tree.char_indices() {
        depth += i32::from(letter == '{') - i32::from(letter == '}');
        match (depth, letter) {
            (0, _) => break,
            (1, '{' | ',') => found.extend(word_at(index + 1)),
            _ => {}
        }
    }
    found
}

/// What a source names in `folder`, which lies `depth` modules above it.
fn imports(source: &str, folder: &str, depth: usize) -> Vec<String> {
    let lines = source.lines().take_while(|line| *line != "mod tests {");
    let code = Vec::from_iter(lines.map(code_of)).join(" ");
    let mut found = Vec::new();
    for prefix in ["super::".repeat(depth), format!("crate::{folder}::")] {
        let names = code.split(&prefix).skip(1).flat_map(first_segments);
        found.extend(names.map(str::to_owned));
    }
    found
}

#[test]
fn modules_of_a_folder_import_only_downward() {
    let mut problems = Vec::new();
    for (folder, rows) in FOLDERS {
        let order: Vec<&str> = rows.iter().flat_map(|row| row.split(' ')).collect();
        let path = folder_of(folder);
        let mut unchecked = sources_of(folder);
        unchecked.retain(|file| file.starts_with(&path));
        for (index, module) in order.iter().enumerate() {
            if module.starts_with(char::is_uppercase) {
                continue;
            }
            for file in sources_of(&format!("{folder}::{module}")) {
                let depth = file.components().count() - path.components().count();
                for name in imports(&read(&file), folder.trim_start_matches("core::"), depth) {
                    if !order[..=index].contains(&name.as_str()) {
                        problems.push(format!("{} imports {name}", file.display()));
                    }
                }
                unchecked.retain(|other| *other != file);
            }
        }
        for file in unchecked {
            problems.push(format!("{} is not in the table", file.display()));
        }
    }
    report(&problems);
}

#[test]
fn every_form_of_import_is_found() {
    let source = "use super::{a, b::{x, y},\n c,\n}; // super::z\nsuper::d::f(crate::top::e::G)";
    assert_eq!(imports(source, "top", 1), ["a", "b", "c", "d", "e"]);
}
