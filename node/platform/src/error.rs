//! The error type for failures whose explanation and remedy depend on the operating system.

/// The class of a [`PlatformError`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PlatformErrorKind {
    /// Any other cause.
    Failed,
    /// An option cannot be used.
    Usage,
    /// The operation is not permitted, or not safe.
    Refused,
}

/// An error with a message for the user.
#[derive(Debug)]
pub struct PlatformError {
    /// The class of the error, which determines the exit code.
    pub kind: PlatformErrorKind,
    /// What failed, on what and why.
    pub message: String,
    /// What to do next.
    pub hint: Option<String>,
}

pub(crate) type Result<T, E = PlatformError> = std::result::Result<T, E>;

impl PlatformError {
    pub(crate) fn failed(message: impl Into<String>) -> Self {
        Self { kind: PlatformErrorKind::Failed, message: message.into(), hint: None }
    }

    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self { kind: PlatformErrorKind::Usage, message: message.into(), hint: None }
    }

    pub(crate) fn refused(message: impl Into<String>) -> Self {
        Self { kind: PlatformErrorKind::Refused, message: message.into(), hint: None }
    }

    pub(crate) fn hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }
}
