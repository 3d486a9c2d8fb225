//! Parses HTTP range requests (RFC 9110, section 14).

/// A `Range` header resolved against a file's size.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HttpRange {
    /// The whole file: the header is absent or ignored.
    Whole,
    /// An offset and a non-zero length.
    Part(u64, u64),
    /// The range lies outside the file.
    Unsatisfiable,
}

/// Parses `bytes=FIRST-LAST`, `bytes=FIRST-` and `bytes=-SUFFIX_LENGTH`. Multiple or malformed ranges select the whole
/// file, as the RFC allows.
pub fn parse_range(header: Option<&str>, size: u64) -> HttpRange {
    let range = header.and_then(|header| header.trim().strip_prefix("bytes="));
    let Some((first, last)) = range.and_then(|range| range.split_once('-')) else { return HttpRange::Whole };
    let number = |text: &str| text.trim().bytes().all(|byte| byte.is_ascii_digit()).then(|| text.trim().parse().ok());
    let (Some(first), Some(last)) = (number(first), number(last)) else { return HttpRange::Whole };
    match (first, last) {
        (None, None) => HttpRange::Whole,
        (None, Some(0)) => HttpRange::Unsatisfiable,
        (None, Some(_)) if size == 0 => HttpRange::Unsatisfiable,
        (None, Some(count)) => {
            let count = size.min(count);
            HttpRange::Part(size - count, count)
        }
        (Some(first), Some(last)) if last < first => HttpRange::Whole,
        (Some(first), _) if first >= size => HttpRange::Unsatisfiable,
        (Some(first), last) => {
            HttpRange::Part(first, last.map_or(size, |last: u64| size.min(last.saturating_add(1))) - first)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_follow_rfc_9110() {
        use HttpRange::{Part, Unsatisfiable, Whole};
        for (header, expected) in [
            ("bytes=0-0", Part(0, 1)),
            ("bytes=2-4", Part(2, 3)),
            ("bytes=2-", Part(2, 8)),
            ("bytes=2-99", Part(2, 8)),
            ("bytes=-3", Part(7, 3)),
            ("bytes=-99", Part(0, 10)),
            ("bytes=9-18446744073709551615", Part(9, 1)),
            ("bytes=10-", Unsatisfiable),
            ("bytes=-0", Unsatisfiable),
            ("bytes=4-2", Whole),
            ("bytes=0-1,3-4", Whole),
            ("bytes=a-b", Whole),
            ("bytes=-", Whole),
            ("lines=1-2", Whole),
        ] {
            assert_eq!(parse_range(Some(header), 10), expected, "{header}");
        }
        assert_eq!(
            (parse_range(None, 10), parse_range(Some("bytes=0-"), 0), parse_range(Some("bytes=-1"), 0)),
            (Whole, Unsatisfiable, Unsatisfiable)
        );
    }
}
