//! What a browser is told of content that others made.

use axum::http::HeaderValue;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// What others' content may do on the dashboard's origin: be seen and heard.
pub(super) const SANDBOX: &str =
    "sandbox; default-src 'none'; img-src 'self'; media-src 'self'; style-src 'unsafe-inline'";
/// What a value may have as it is (RFC 8187, section 3.2.1).
const PLAIN: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// What a browser takes a file for on the dashboard's origin, by its name. What could run, or be a page, is text.
pub(super) fn shown_as(name: &str) -> &'static str {
    let guess = mime_guess::from_path(name).first_raw().unwrap_or("application/octet-stream");
    let (kind, of) = guess.split_once('/').unwrap_or_default();
    match (kind, of) {
        ("image", "svg+xml") | ("text", _) => "text/plain; charset=utf-8",
        ("image" | "audio" | "video", _) => guess,
        ("application", "pdf" | "zip" | "gzip" | "x-tar") => guess,
        ("application", "json" | "javascript" | "xml" | "toml" | "x-sh" | "xhtml+xml") => "text/plain; charset=utf-8",
        _ => "application/octet-stream",
    }
}

/// The `Content-Disposition` of a file that is to be saved under `name`.
pub(super) fn attached(name: &str) -> Option<HeaderValue> {
    disposition("attachment", name)
}

/// The `Content-Disposition` of a file that is to be shown, and has `name` if the user saves it.
pub(super) fn inline(name: &str) -> Option<HeaderValue> {
    disposition("inline", name)
}

/// Gives the name twice (RFC 6266, section 4): in ASCII for old clients, and percent-encoded.
fn disposition(kind: &str, name: &str) -> Option<HeaderValue> {
    let plain = |c: char| if matches!(c, ' '..='~') && !matches!(c, '"' | '\\' | '%') { c } else { '_' };
    let (known, encoded) = (name.chars().map(plain).collect::<String>(), utf8_percent_encode(name, PLAIN));
    HeaderValue::try_from(format!("{kind}; filename=\"{known}\"; filename*=UTF-8''{encoded}")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_that_runs_is_called_so() {
        for (name, kind) in [
            ("a.JPG", "image/jpeg"),
            ("film.mp4", "video/mp4"),
            ("notes.txt", "text/plain; charset=utf-8"),
            ("page.html", "text/plain; charset=utf-8"),
            ("drawing.svg", "text/plain; charset=utf-8"),
            ("code.js", "text/plain; charset=utf-8"),
            ("page.xhtml", "text/plain; charset=utf-8"),
            ("what", "application/octet-stream"),
        ] {
            assert_eq!(shown_as(name), kind, "{name}");
        }
    }

    #[test]
    fn a_name_cannot_end_its_header() {
        let value = attached("a \"b\"\r\nü.tar").expect("it is plain");
        let expected = "attachment; filename=\"a _b____.tar\"; filename*=UTF-8''a%20%22b%22%0D%0A%C3%BC.tar";
        assert_eq!(value, expected);
    }
}
