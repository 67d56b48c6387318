//! The files of one run of `biplane init`, and what it tells the user to do with them.

use std::fs;
use std::path::{Path, PathBuf};

use crate::tools::connect::Outcome;
use crate::tools::files::{self, At as _};

/// The indentation that marks a command among the instructions.
const INDENT: &str = "  ";

pub(super) struct Output {
    folder: PathBuf,
    /// Paths below the folder, with their texts.
    files: Vec<(String, String)>,
    instructions: Vec<String>,
}

/// Returns `text` as one word for a shell.
pub(super) fn quoted(text: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "/._-:".contains(letter);
    if text.chars().all(is_plain) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

impl Output {
    pub(super) fn new(folder: &Path) -> Self {
        Self {
            folder: folder.components().collect(),
            // The folder has keys and passwords, and may be inside a checkout.
            files: vec![(".gitignore".to_owned(), "*\n".to_owned())],
            instructions: vec![format!("Wrote {}.", folder.display())],
        }
    }

    pub(super) fn add(&mut self, name: impl Into<String>, text: impl Into<String>) {
        self.files.push((name.into(), text.into()));
    }

    /// Begins a paragraph of the instructions.
    pub(super) fn say(&mut self, text: impl Into<String>) {
        self.instructions.extend([String::new(), text.into()]);
    }

    pub(super) fn command(&mut self, line: String) {
        self.instructions.push(format!("{INDENT}{line}"));
    }

    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    /// Returns the path by which the user reaches a file.
    pub(super) fn shown(&self, name: &str) -> String {
        self.folder.join(name).display().to_string()
    }

    pub(super) fn file_names(&self) -> Vec<&str> {
        self.files.iter().map(|(name, _)| name.as_str()).collect()
    }

    pub(super) fn instructions(&self) -> &[String] {
        &self.instructions
    }

    pub(super) fn commands(&self) -> Vec<&str> {
        let lines = self.instructions.iter();
        lines.filter_map(|it| it.strip_prefix(INDENT)).collect()
    }

    /// Writes the files into a draft beside the folder, and renames that.
    pub(super) fn write(&self) -> Outcome<()> {
        let folder = &self.folder;
        if folder.symlink_metadata().is_ok() {
            return Err(format!(
                "{} exists, and nothing is overwritten: name a new folder with --out, or renew \
                 its certificates with --renew",
                folder.display()
            )
            .into());
        }
        let mut draft = folder.clone().into_os_string();
        draft.push(format!(".draft-{}", std::process::id()));
        let draft = PathBuf::from(draft);
        let write_all = || {
            for (name, text) in &self.files {
                let path = draft.join(name);
                files::create_dirs(files::parent(&path))?;
                files::write(&path, text.as_bytes())?;
                files::sync_dir(files::parent(&path))?;
            }
            // This fails if another run has filled the folder meanwhile.
            fs::rename(&draft, folder).at(folder)?;
            files::sync_dir(files::parent(folder))
        };
        Ok(write_all().inspect_err(|_| drop(fs::remove_dir_all(&draft)))?)
    }
}
