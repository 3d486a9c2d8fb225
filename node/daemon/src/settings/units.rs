//! Parses and formats sizes and durations.

use std::time::Duration;

/// Maximum accepted duration, small enough that sums cannot overflow a clock.
const MAX_DURATION_MILLISECONDS: u64 = 100 * 366 * 86_400_000;

/// Names of the time units, with their length in milliseconds.
const TIME_UNITS: [(&[&str], u64); 8] = [
    (&["ms"], 1),
    (&["s", "sec", "second", "seconds"], 1000),
    (&["m", "min", "minute", "minutes"], 60_000),
    (&["h", "hour", "hours"], 3_600_000),
    (&["d", "day", "days"], 86_400_000),
    (&["w", "week", "weeks"], 7 * 86_400_000),
    (&["mo", "month", "months"], 30 * 86_400_000),
    (&["y", "year", "years"], 365 * 86_400_000),
];

/// Parses a duration such as `250ms`, `5m` or `1h30m`. Units are case-insensitive, except that `M` means months.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let malformed = || format!("\"{}\" is not a duration; examples: 250ms, 30s, 5m, 1h30m, 7d", text.escape_debug());
    let (mut rest, mut total) = (text.trim(), 0_u64);
    if rest.is_empty() {
        return Err(malformed());
    }
    while !rest.is_empty() {
        let (number, behind) = split_number(rest);
        refuse_ambiguous(number)?;
        let end = behind.find(|c: char| !c.is_alphabetic()).unwrap_or(behind.len());
        let (unit, after) = behind.split_at(end);
        let unit = if unit == "M" { "months" } else { unit };
        let known = TIME_UNITS.iter().find(|(names, _)| names.contains(&&*unit.to_lowercase()));
        let (_, milliseconds) = known.filter(|_| !number.is_empty()).ok_or_else(malformed)?;
        let part = scale(number, (*milliseconds).into()).and_then(|part| u64::try_from(part).ok());
        total = part
            .and_then(|part| total.checked_add(part))
            .filter(|total| *total <= MAX_DURATION_MILLISECONDS)
            .ok_or_else(|| format!("\"{}\" is longer than a hundred years", text.escape_debug()))?;
        rest = after.trim_start();
    }
    Ok(Duration::from_millis(total))
}

/// Splits `text` into a leading decimal number and the rest, without whitespace between them.
fn split_number(text: &str) -> (&str, &str) {
    let digits = |text: &str| text.bytes().take_while(u8::is_ascii_digit).count();
    let mut end = digits(text);
    let fraction = text[end..].strip_prefix(['.', ',']).map_or(0, digits);
    if end > 0 && fraction > 0 {
        end += 1 + fraction;
    }
    let (number, rest) = text.split_at(end);
    (number, rest.trim_start())
}

/// Refuses a number such as `1,000`, which means one to some readers and a thousand to others.
fn refuse_ambiguous(number: &str) -> Result<(), String> {
    match number.split_once(',') {
        Some((whole, rest)) if rest.len() == 3 && whole != "0" => {
            Err(format!("the comma in {number} is ambiguous; write {whole}{rest} or {whole}.{rest}"))
        }
        _ => Ok(()),
    }
}

/// Multiplies a decimal number by `unit`, rounding down. Returns `None` on overflow.
fn scale(number: &str, unit: u128) -> Option<u128> {
    let (whole, fraction) = number.split_once(['.', ',']).unwrap_or((number, ""));
    // Further digits are insignificant.
    let fraction = &fraction[..fraction.len().min(15)];
    let part = if fraction.is_empty() {
        0
    } else {
        fraction.parse::<u128>().ok()? * unit / 10_u128.pow(fraction.len() as u32)
    };
    whole.parse::<u128>().ok()?.checked_mul(unit)?.checked_add(part)
}

/// Parses a duration, or `0` for never.
pub fn parse_period(text: &str) -> Result<Duration, String> {
    if text.trim() == "0" { Ok(Duration::ZERO) } else { parse_duration(text) }
}

/// Names of the size units, with their power of two.
const SIZE_UNITS: [(&str, u32); 4] = [("KiB", 10), ("MiB", 20), ("GiB", 30), ("TiB", 40)];

/// Parses a size in bytes, with an optional unit. `GiB` and `G` are powers of 1024, `GB` of 1000.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let (number, unit) = split_number(text.trim());
    refuse_ambiguous(number)?;
    let lower = unit.to_lowercase();
    let bytes = match &*lower {
        "" | "b" | "byte" | "bytes" => Some(1),
        _ => SIZE_UNITS.iter().find_map(|(name, shift)| {
            let name = name.to_lowercase();
            let letter = &name[..1];
            match lower.strip_prefix(letter)? {
                "" | "ib" => Some(1_u128 << shift),
                "b" => Some(1000_u128.pow(shift / 10)),
                _ => None,
            }
        }),
    };
    let bytes = bytes.filter(|_| !number.is_empty()).ok_or_else(|| malformed(text))?;
    let total = scale(number, bytes).and_then(|total| u64::try_from(total).ok());
    total.ok_or_else(|| format!("\"{}\" is too large", text.escape_debug()))
}

/// Parses a rate into bytes per second. Accepts a size, with or without `/s`, or a bit rate such as `10Mbit` or
/// `10Mbps`.
pub fn parse_rate(text: &str) -> Result<u64, String> {
    let size = text.trim().trim_end_matches("/s");
    if let Some(prefixed) = size.strip_suffix("Bps") {
        return parse_size(&format!("{prefixed}B"));
    }
    let lower = size.to_lowercase();
    match ["bit", "bits", "bps"].into_iter().find_map(|unit| lower.strip_suffix(unit)) {
        Some(prefixed) => parse_size(&format!("{prefixed}B")).map(|bits| bits.div_ceil(8)).map_err(|_| malformed(text)),
        None => parse_size(size),
    }
}

fn malformed(text: &str) -> String {
    format!("\"{}\" is not a size; examples: 500MiB, 10GiB, 1.5TiB, 2TB", text.escape_debug())
}

/// Formats a size for [`parse_size`], in the largest unit that divides it.
pub fn write_size(bytes: u64) -> String {
    let whole = SIZE_UNITS.iter().rev().find(|(_, shift)| bytes > 0 && bytes.trailing_zeros() >= *shift);
    whole.map_or_else(|| bytes.to_string(), |(unit, shift)| format!("{}{unit}", bytes >> shift))
}

/// Formats a duration for [`parse_period`], in the largest unit that divides it.
pub fn write_duration(duration: Duration) -> String {
    let milliseconds = duration.as_millis();
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1000, "s"), (1, "ms")];
    let whole = units.iter().find(|(length, _)| milliseconds > 0 && milliseconds.is_multiple_of(*length));
    whole.map_or_else(|| "0".to_owned(), |(length, unit)| format!("{}{unit}", milliseconds / length))
}

/// Formats a size for display, with one decimal in the largest unit that fits.
pub fn human_size(bytes: u64) -> String {
    match SIZE_UNITS.iter().rev().find(|(_, shift)| bytes >> shift > 0) {
        None => format!("{bytes} B"),
        Some((unit, shift)) => {
            // Integer arithmetic rounds down, so that a size is never overstated.
            let tenths = (u128::from(bytes) * 10) >> shift;
            format!("{}.{} {unit}", tenths / 10, tenths % 10)
        }
    }
}

/// Formats a duration for display, with at most two units.
pub fn human_duration(seconds: f64) -> String {
    // The cast saturates on negative or huge values, which is fine for display.
    let whole = seconds as u64;
    let (days, hours, minutes) = (whole / 86_400, whole / 3_600 % 24, whole / 60 % 60);
    if days > 0 {
        format!("{days} d {hours} h")
    } else if hours > 0 {
        format!("{hours} h {minutes} min")
    } else if minutes > 0 {
        format!("{minutes} min {} s", whole % 60)
    } else {
        format!("{whole} s")
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn durations_are_a_number_and_a_unit() {
        for (text, milliseconds) in [
            ("250ms", 250),
            ("30s", 30_000),
            (" 5m ", 300_000),
            ("2h", 7_200_000),
            ("7d", 604_800_000),
            ("1h30m", 5_400_000),
            ("1 h 30 min", 5_400_000),
            ("1.5h", 5_400_000),
            ("6M", 180 * 86_400_000),
            ("6 Min", 360_000),
            ("1y", 365 * 86_400_000),
            ("2 Weeks", 14 * 86_400_000),
        ] {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(milliseconds)), "{text}");
        }
        for text in ["", "5", "m", "-5m", "1h30", "5x", "1.h", "99999999999999999999s", "40000d"] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn sizes_parse_with_binary_and_decimal_units() {
        for (text, bytes) in [
            ("0", 0),
            ("1048576", 1 << 20),
            ("1KiB", 1 << 10),
            ("10 MiB", 10 << 20),
            ("3GiB", 3 << 30),
            ("2TiB", 2 << 40),
            ("10G", 10 << 30),
            ("2TB", 2_000_000_000_000),
            ("1.5TiB", 3 << 39),
            ("1,5 gib", 3 << 29),
            ("100 MB", 100_000_000),
            ("5B", 5),
        ] {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
        for text in ["", "KiB", "-1", "1.GiB", "1 KiB x", "5 apples", "18446744073709551616", "16777216TiB", "\u{1b}"] {
            let refused = parse_size(text);
            assert!(refused.is_err_and(|why| !why.contains('\u{1b}')), "{text}");
        }
    }

    #[test]
    fn rates_are_bytes_unless_they_say_bits() {
        for (text, bytes) in [
            ("10Mbit", 1_250_000),
            ("10 Mbit/s", 1_250_000),
            ("10mbps", 1_250_000),
            ("1.5Gbits/s", 187_500_000),
            ("8Mibit", 1 << 20),
            ("10MBps", 10_000_000),
            ("10MB/s", 10_000_000),
            ("10Mb/s", 10_000_000),
        ] {
            assert_eq!(parse_rate(text), Ok(bytes), "{text}");
        }
        assert!(["bit", "10 rabbits"].iter().all(|text| parse_rate(text).is_err()));
    }

    #[test]
    fn thousands_separator_is_not_read_as_a_decimal_comma() {
        assert!(parse_size("1,000MiB").is_err_and(|why| why.contains("write 1000 or 1.000")));
        assert!(parse_duration("3,600s").is_err_and(|why| why.contains("write 3600")));
        assert_eq!(parse_size("0,125KiB"), Ok(128));
    }

    #[test]
    fn sizes_are_shown_in_the_unit_that_fits() {
        assert_eq!(human_size(0), "0 B");
        assert_eq!(human_size(1023), "1023 B");
        assert_eq!(human_size(1536), "1.5 KiB");
        assert_eq!(human_size((1 << 30) - 1), "1023.9 MiB");
        assert_eq!(human_size(u64::MAX), "16777215.9 TiB");
        assert_eq!(human_duration(59.9), "59 s");
        assert_eq!(human_duration(3_661.0), "1 h 1 min");
        assert_eq!(human_duration(-1.0), "0 s");
    }

    proptest! {
        #[test]
        fn every_number_of_bytes_is_read_back(bytes: u64, zeros in 0..64_u32) {
            prop_assert_eq!(parse_size(&bytes.to_string()), Ok(bytes));
            let round = bytes << zeros;
            prop_assert_eq!(parse_size(&write_size(round)), Ok(round));
        }

        #[test]
        fn every_duration_is_read_back(number in 0..=36_600_u64, unit in 0..5_usize) {
            let length = [1, 1000, 60_000, 3_600_000, 86_400_000][unit];
            let duration = Duration::from_millis(number * length);
            prop_assert_eq!(parse_period(&write_duration(duration)), Ok(duration));
        }

        #[test]
        fn size_parser_never_panics(text: String) {
            let _outcome = parse_size(&text);
        }
    }
}
