//! The directives of `logging.level` and `RUST_LOG`, as operators write them.

mod renamed;

use tracing_subscriber::filter::LevelFilter;

const CRATE: &str = "biplane_server::";

/// The log target of a module that earlier releases had at the top of the crate. Operators have
/// copied those names from log lines into their filters.
fn current_target(target: &str) -> Option<String> {
    let path = target.strip_prefix(CRATE)?;
    let (module, below) = path.split_at(path.find([':', '[', '=']).unwrap_or(path.len()));
    let parent = match module {
        "connection" | "http" | "limits" | "node" | "observe" | "peer" | "threads" => "driver",
        "diagnostics" | "encryption" | "passwords" => "driver::node",
        "file_disk" => "driver::storage",
        "markers" => return Some(format!("{CRATE}core::boot{below}")),
        "redo_damage" => return Some(format!("{CRATE}core::boot::salvage{below}")),
        "tls" => "driver::net",
        "notify" => "driver::os",
        "serve" => "tools",
        "quic" => return Some(format!("{CRATE}driver::connection::quic{below}")),
        _ => return None,
    };
    Some(format!("{CRATE}{parent}::{path}"))
}

/// `directives` with our names for levels, and the current names of modules.
pub(crate) fn normalized(directives: &str) -> String {
    let directive = |text: &str| {
        let (target, level) = text.split_at(text.rfind('=').map_or(0, |at| at + 1));
        let level = match level.trim().to_ascii_lowercase().as_str() {
            "warning" => "warn",
            "information" => "info",
            "err" | "fatal" | "critical" => "error",
            _ => level.trim(),
        };
        let text = format!("{}{level}", target.trim());
        let text = current_target(&text).unwrap_or(text);
        renamed::current(&text).unwrap_or(text)
    };
    directives
        .split(',')
        .map(directive)
        .collect::<Vec<_>>()
        .join(",")
}

/// Whether `directives` are only words that would be taken for names of other programs' modules,
/// which turns all logging off.
pub(super) fn names_no_level(directives: &str) -> bool {
    normalized(directives).split(',').all(|word| {
        word.parse::<LevelFilter>().is_err()
            && !word.starts_with("biplane")
            && !word.contains(['=', '['])
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_names_of_levels_are_read_and_other_words_are_noticed() {
        assert_eq!(
            normalized(" Warning, biplane_vsr=FATAL"),
            "warn,biplane_vsr=error"
        );
        for level in [
            "warning",
            "off",
            "INFO",
            "biplane_server",
            "x=debug",
            "loud,info",
        ] {
            assert!(!names_no_level(level), "{level}");
        }
        assert!(names_no_level("verbose") && names_no_level("inof"));
    }

    #[test]
    fn module_paths_of_earlier_releases_select_the_same_code() {
        for (old, new) in [
            ("peer::dialer=debug", "driver::peer::dialer=debug"),
            ("file_disk", "driver::storage::file_disk"),
            ("quic=off", "driver::connection::quic=off"),
            ("core::monitor=warn", "core::monitor=warn"),
            ("driver::http=warn", "driver::http=warn"),
        ] {
            assert_eq!(
                normalized(&format!("info,{CRATE}{old}")),
                format!("info,{CRATE}{new}")
            );
        }
    }
}
