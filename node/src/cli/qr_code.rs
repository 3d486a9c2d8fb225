//! Draws a QR code on the terminal.

use qrcode::{EcLevel, QrCode, render::unicode::Dense1x2};

use super::output::is_interactive;

/// Prints `text` as a QR code on standard error, if a person is watching.
pub(super) fn print(text: &str) {
    if let Ok(picture) = QrCode::with_error_correction_level(text, EcLevel::L)
        && is_interactive()
    {
        // The colours are inverted for a dark terminal.
        let drawn = picture.render::<Dense1x2>().dark_color(Dense1x2::Light).light_color(Dense1x2::Dark).build();
        eprintln!("{drawn}");
    }
}
