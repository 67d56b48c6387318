//! The modules that log under another name than in release 0.5.0.
//!
//! A log target is a module path, and operators have copied the old ones into their filters.

/// Parent modules, each with the old and the new paths below it.
const RENAMED: &[(&str, &[(&str, &str)])] = &[
    (
        "biplane_metadata_plane::plane",
        &[("barrier", "request_queue"), ("files", "load_files")],
    ),
    (
        "biplane_partition_plane",
        &[
            ("healing", "segment_repair"),
            ("healing::inspect", "segment_repair::verifier"),
            ("healing::mend", "segment_repair::repairer"),
        ],
    ),
    (
        "biplane_partition_plane::node",
        &[
            ("overreach", "problems::offset_out_of_range"),
            ("script", "disk::io_sequence"),
            ("shared_file", "shared_files::row_file"),
            ("tail", "shared_files::tail_log"),
        ],
    ),
    (
        "biplane_partition_plane::recovery",
        &[
            ("chain", "segment_list"),
            ("fenced", "torn_folders"),
            ("ledger", "file_state"),
        ],
    ),
    (
        "biplane_partition_plane::storage",
        &[
            ("anchor", "early_sync"),
            ("reservation", "preallocation"),
            ("shed", "segment_splitter"),
            ("torn", "torn_folders"),
        ],
    ),
    (
        "biplane_server::core::agreement",
        &[
            ("copies", "history::stale_folder"),
            ("freezing", "freeze"),
            ("keys", "settings::keys"),
            ("orders", "commands"),
            ("root", "settings::root_user"),
        ],
    ),
    (
        "biplane_server::core",
        &[("root_order", "root_password_reset")],
    ),
    (
        "biplane_vsr::replica",
        &[("forced", "forced_lead"), ("recovery", "probing")],
    ),
];

fn all() -> impl Iterator<Item = (String, String)> {
    RENAMED.iter().flat_map(|(parent, modules)| {
        let paths = move |(old, new): &(&str, &str)| {
            (format!("{parent}::{old}"), format!("{parent}::{new}"))
        };
        modules.iter().map(paths)
    })
}

/// Returns `directive` with today's name of its target, if that has changed.
pub(super) fn current(directive: &str) -> Option<String> {
    let matches = all().filter_map(|(old, new)| {
        let rest = directive.strip_prefix(&old)?;
        (rest.is_empty() || rest.starts_with([':', '[', '='])).then_some((new, rest))
    });
    // A module may have been renamed along with its parent.
    let (new, rest) = matches.min_by_key(|(_, rest)| rest.len())?;
    Some(new + rest)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn exists(target: &str) -> bool {
        let (name, module) = target["biplane_".len()..].split_once("::").unwrap();
        let file = format!(
            "../{}/src/{}.rs",
            name.replace('_', "-"),
            module.replace("::", "/")
        );
        Path::new(env!("CARGO_MANIFEST_DIR")).join(file).exists()
    }

    #[test]
    fn every_old_target_selects_a_module_of_today_and_hides_none() {
        for (old, new) in all() {
            assert_eq!(current(&format!("{old}=off")), Some(format!("{new}=off")));
            assert!(exists(&new) && !exists(&old), "{old} -> {new}");
            assert_eq!(current(&new), None);
        }
    }
}
