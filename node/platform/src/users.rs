//! Acts on behalf of another user, as root does for the system service.

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
pub use self::unix::*;
#[cfg(windows)]
pub use self::windows::*;

/// Whether a node can run as a system service under a dedicated user, which other users access through a group or with
/// sudo.
pub const HAS_SYSTEM_SERVICE: bool = cfg!(unix);
