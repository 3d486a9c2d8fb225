//! Logs a panic as one line instead of Rust's default message.
//!
//! The store deliberately catches panics of its index and silences them with its own hook, which forwards all other
//! panics to this hook.

use std::panic::set_hook;

/// Installs the panic hook.
pub(super) fn install() {
    set_hook(Box::new(|panic| {
        let place = panic.location().map(ToString::to_string).unwrap_or_default();
        tracing::error!(location = place, "internal error: {}", panic.payload_as_str().unwrap_or("unknown cause"));
    }));
}
