//! The parts of `src` form layers, so no import cycle crosses a folder.

use std::fs;
use std::path::{Path, PathBuf};

/// From the bottom up. A part is a folder, a file of the same name, or both.
const PARTS: [&str; 15] = [
    "config",
    "format",
    "recovery",
    "node",
    "shared_commits",
    "log",
    "storage",
    "clients",
    "purge",
    "transfer",
    "restart",
    "segment_repair",
    "repair",
    "group",
    "plane",
];

fn sources(folder: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder).unwrap().map(|it| it.unwrap().path());
    paths
        .flat_map(|path| {
            if path.is_dir() {
                sources(&path)
            } else {
                vec![path]
            }
        })
        .collect()
}

/// The layer of the part whose name `text` begins with.
fn layer(text: &str) -> Option<usize> {
    let name = text
        .split(|c: char| !c.is_alphanumeric() && c != '_')
        .next();
    PARTS.iter().position(|part| Some(*part) == name)
}

#[test]
fn a_part_imports_only_parts_below_it() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut problems = Vec::new();
    for file in sources(&root).iter().filter(|it| !it.ends_with("lib.rs")) {
        let name = file.strip_prefix(&root).unwrap().to_str().unwrap();
        let own = layer(name).unwrap_or_else(|| panic!("{name} belongs to no part"));
        let text = fs::read_to_string(file).unwrap();
        for line in text.lines().filter(|it| !it.trim().starts_with("//")) {
            // A re-export of the crate root, or a way up to it, would hide the part.
            let mut paths = line.split("crate::").skip(1);
            let climbs = line.contains("super::super::");
            if climbs || paths.any(|path| layer(path).is_none_or(|other| other > own)) {
                problems.push(format!("{name}: {}", line.trim()));
            }
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}
