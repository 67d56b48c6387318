//! Lets a configuration name the files beside it, so that its folder works wherever it is copied.

use std::path::Path;

use toml::Table;

use super::{layers, schema};

/// At the start of a `*_file` key, it stands for the folder of the configuration file.
pub const CONFIG_DIR: &str = "$CONFIG_DIR/";

pub(super) fn resolve(table: &mut Table, config_file: &Path) {
    // Links are not followed, since Kubernetes replaces their targets.
    let Ok(config_file) = std::path::absolute(config_file) else {
        return;
    };
    for key in schema::keys().filter(|key| key.path.ends_with("_file")) {
        let text = layers::get(table, key.path).and_then(|value| value.as_str());
        if let Some(name) = text.and_then(|text| text.strip_prefix(CONFIG_DIR)) {
            let path = config_file.with_file_name(name).display().to_string();
            layers::put(table, key.path, path.into());
        }
    }
}
