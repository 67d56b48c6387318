//! Findings about a configuration that do not prevent a boot.

/// A finding that the node logs at its start, and that `biplane config check` prints.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Warning {
    /// What it is about.
    pub kind: WarningKind,
    /// One sentence for the operator.
    pub message: String,
}

/// What a [`Warning`] is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WarningKind {
    /// A certificate or secret is set while its switch is off. `biplane status` repeats it.
    Security,
    /// Anything else.
    General,
}

impl Warning {
    pub(super) fn general(message: impl Into<String>) -> Self {
        Self {
            kind: WarningKind::General,
            message: message.into(),
        }
    }

    pub(super) fn security(message: String) -> Self {
        Self {
            kind: WarningKind::Security,
            message,
        }
    }
}
