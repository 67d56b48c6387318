//! Listing and copying folders, and building the libraries that tests preload.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The sorted entries of a folder, or none if it is missing: a running node may remove it.
pub(crate) fn entries(folder: &Path) -> Vec<PathBuf> {
    let listed = fs::read_dir(folder).into_iter().flatten().flatten();
    let mut paths = Vec::from_iter(listed.map(|entry| entry.path()));
    paths.sort();
    paths
}

/// Every file below a folder, which must exist.
pub(crate) fn files_below(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).expect("a folder") {
        match entry.expect("an entry").path() {
            path if path.is_dir() => found.extend(files_below(&path)),
            path => found.push(path),
        }
    }
    found
}

pub(crate) fn copy_directory(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-a").args([from, to]).status();
    assert!(copied.expect("cp runs").success(), "cp -a");
}

/// Compiles a C file below `tests/` for `LD_PRELOAD`.
pub(crate) fn compile_library(source: &str, library: &Path) {
    let compiled = Command::new(std::env::var_os("CC").unwrap_or("cc".into()))
        .args(["-shared", "-fPIC", "-Wall", "-pthread", "-o"])
        .arg(library)
        .arg(format!("{}/tests/{source}", env!("CARGO_MANIFEST_DIR")))
        .arg("-ldl")
        .status();
    assert!(compiled.expect("a C compiler").success());
}
