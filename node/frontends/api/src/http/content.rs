//! Response headers for serving untrusted content to browsers.

use axum::http::HeaderValue;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, PercentEncode, utf8_percent_encode};

/// Content security policy for untrusted content on the dashboard's origin: display and playback only.
pub const SANDBOX: &str = "sandbox; default-src 'none'; img-src 'self'; media-src 'self'; style-src 'unsafe-inline'";
/// Content security policy for PDFs. It omits `sandbox`, because browsers do not start their PDF viewer in a sandbox.
/// They give the viewer its own origin anyway.
const PDF_POLICY: &str = "default-src 'none'; object-src 'self'; style-src 'unsafe-inline'; frame-ancestors 'self'";
/// Characters to percent-encode in a header value (RFC 8187, section 3.2.1) or a path segment.
const ENCODE_SET: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Percent-encodes `name` as one segment of a URL's path.
pub fn encode_segment(name: &str) -> PercentEncode<'_> {
    utf8_percent_encode(name, ENCODE_SET)
}

/// Guesses a content type that is safe on the dashboard's origin. Scripts and markup are served as plain text.
pub fn safe_content_type(name: &str) -> &'static str {
    let guess = mime_guess::from_path(name).first_raw().unwrap_or("application/octet-stream");
    let (kind, subtype) = guess.split_once('/').unwrap_or_default();
    match (kind, subtype) {
        ("image", "svg+xml") | ("text", _) => "text/plain; charset=utf-8",
        ("image" | "audio" | "video", _) => guess,
        ("application", "pdf" | "zip" | "gzip" | "x-tar") => guess,
        ("application", "json" | "javascript" | "xml" | "toml" | "x-sh" | "xhtml+xml") => "text/plain; charset=utf-8",
        _ => "application/octet-stream",
    }
}

/// Returns the content security policy for a file that is served with its [`safe_content_type`].
pub fn content_policy(name: &str) -> HeaderValue {
    HeaderValue::from_static(if safe_content_type(name) == "application/pdf" { PDF_POLICY } else { SANDBOX })
}

/// Returns the `Content-Disposition` for downloading a file as `name`.
pub fn attachment(name: &str) -> Option<HeaderValue> {
    disposition("attachment", name)
}

/// Returns the `Content-Disposition` for displaying a file, with `name` as the name to save it under.
pub fn inline(name: &str) -> Option<HeaderValue> {
    disposition("inline", name)
}

/// Encodes the name twice (RFC 6266, section 4): in ASCII for old clients, and percent-encoded.
fn disposition(kind: &str, name: &str) -> Option<HeaderValue> {
    let plain = |c: char| if matches!(c, ' '..='~') && !matches!(c, '"' | '\\' | '%') { c } else { '_' };
    let (ascii, encoded) = (name.chars().map(plain).collect::<String>(), encode_segment(name));
    HeaderValue::try_from(format!("{kind}; filename=\"{ascii}\"; filename*=UTF-8''{encoded}")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn active_content_is_served_as_text() {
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
            assert_eq!(safe_content_type(name), kind, "{name}");
        }
    }

    #[test]
    fn file_name_cannot_break_out_of_header() {
        let value = attachment("a \"b\"\r\nü.tar").expect("it is plain");
        let expected = "attachment; filename=\"a _b____.tar\"; filename*=UTF-8''a%20%22b%22%0D%0A%C3%BC.tar";
        assert_eq!(value, expected);
    }
}
