//! The directives of `logging.level` and `RUST_LOG`, as operators write them.

use tracing_subscriber::filter::LevelFilter;

/// `directives` with our names for levels.
pub fn normalized(directives: &str) -> String {
    let directive = |text: &str| {
        let (target, level) = text.split_at(text.rfind('=').map_or(0, |at| at + 1));
        let level = match level.trim().to_ascii_lowercase().as_str() {
            "warning" => "warn",
            "information" => "info",
            "err" | "fatal" | "critical" => "error",
            _ => level.trim(),
        };
        format!("{}{level}", target.trim())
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
}
