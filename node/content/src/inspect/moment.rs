//! Parses dates and times as people type them, and as `history` prints them.

use std::fmt;

use jiff::{
    Span, Timestamp, ToSpan as _, ZonedDateTime,
    civil::{Date, Time, Weekday},
    tz::{Offset, TimeZone},
};

/// Example date formats to suggest in error messages.
pub const DATE_FORMS: &str = "2026-05-03, \"2026-05-03 09:00\", yesterday or 3d (three days ago)";

const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];
const WEEKDAYS: [&str; 7] = ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];
/// Maximum length of a date. Longer text is rejected without being parsed.
const MAX_BYTES: usize = 64;

/// An error from parsing a date or time.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MomentError {
    /// The text matches no known format, or the date does not exist.
    #[error("{0} is not a date")]
    Unknown(String),
    /// The text gives different dates in month-first (US) and day-first order.
    #[error("{0} can mean {1} or {2}")]
    Ambiguous(String, Date, Date),
    /// The period has not begun yet.
    #[error("{0} is in the future")]
    Future(String),
}

/// A period of time as precise as the text that it was parsed from: a month, a day, a minute, a second or an instant.
#[derive(Clone, Debug)]
pub struct Moment {
    /// The first and last millisecond of the period.
    first: Timestamp,
    last: Timestamp,
    zone: TimeZone,
}

impl Moment {
    /// Parses `text` in the time zone of `now`, unless it has a UTC offset.
    ///
    /// # Errors
    /// Fails if `text` is not a date, or is ambiguous.
    pub fn parse(text: &str, now: &ZonedDateTime) -> Result<Self, MomentError> {
        let unknown = || MomentError::Unknown(text.to_owned());
        let plain = Some(text.trim_matches([' ', '"', '\'', '“', '”'])).filter(|plain| plain.len() <= MAX_BYTES);
        let plain = plain.ok_or_else(unknown)?;
        if let Some(instant) = age(plain).and_then(|age| now.checked_sub(age).ok()) {
            return Ok(Self { first: instant.timestamp(), last: instant.timestamp(), zone: now.time_zone().clone() });
        }
        let plain = plain.to_lowercase();
        let (day, clock) = split_clock(&plain);
        if let Some((one, other)) = slashed(day).filter(|_| day.contains('/') || day.contains('-'))
            && let (Some(one), Some(other)) = (one, other)
            && one != other
        {
            return Err(MomentError::Ambiguous(text.to_owned(), one, other));
        }
        let period = || {
            let has_no_day = day.is_empty() && clock.is_some();
            let (date, length) = if has_no_day { (now.date(), 1.day()) } else { days(day, now.date())? };
            let (time, length, offset) = clock.map_or(Some((Time::midnight(), length, None)), time_of_day)?;
            let zone = offset.map_or_else(|| now.time_zone().clone(), TimeZone::fixed);
            let instant = |time| zone.to_timestamp(time).ok();
            let mut start = date.to_datetime(time);
            if has_no_day {
                // A time without a day is its last occurrence.
                start = zone.to_datetime(now.timestamp()).date().to_datetime(time);
                if instant(start)? > now.timestamp() {
                    start = start.yesterday().ok()?;
                }
            }
            // Across a daylight-saving change, a clock time keeps its fixed length, whereas a day lasts until the next
            // day begins.
            let end = if clock.is_some() {
                instant(start)?.checked_add(length).ok()?
            } else {
                instant(start.checked_add(length).ok()?)?
            };
            Some(Self { first: instant(start)?, last: end.checked_sub(1.millisecond()).ok()?, zone })
        };
        period().ok_or_else(unknown)
    }

    /// Like [`parse`](Self::parse), for a moment in the past. A period that has begun, such as `today`, is one.
    ///
    /// # Errors
    /// Also fails if the period begins after `now`, which is a slip in the year or in the order of day and month.
    pub fn parse_past(text: &str, now: &ZonedDateTime) -> Result<Self, MomentError> {
        let moment = Self::parse(text, now)?;
        if moment.first > now.timestamp() {
            return Err(MomentError::Future(text.to_owned()));
        }
        Ok(moment)
    }

    /// Returns whether `text` looks like a date or time, even an ambiguous one.
    pub fn is_time(text: &str) -> bool {
        !matches!(Self::parse(text, &ZonedDateTime::now()), Err(MomentError::Unknown(_)))
    }

    /// Returns the start of the period in Unix milliseconds.
    pub fn first_millisecond(&self) -> i64 {
        self.first.as_millisecond()
    }

    /// Returns the last millisecond of the period in Unix milliseconds.
    pub fn last_millisecond(&self) -> i64 {
        self.last.as_millisecond()
    }

    /// Formats the end of the period with its UTC offset, so that it means the same in every time zone.
    pub fn end_with_offset(&self) -> String {
        self.last.to_zoned_datetime(self.zone.clone()).strftime("%Y-%m-%dT%H:%M:%S%.3f%:z").to_string()
    }

    /// Returns the date of a time in Unix milliseconds, in this moment's zone.
    pub(super) fn day_of(&self, milliseconds: u64) -> Date {
        self.zoned(milliseconds).date()
    }

    /// Formats a time in Unix milliseconds to the second, in this moment's time zone.
    pub(super) fn format(&self, milliseconds: u64) -> String {
        self.zoned(milliseconds).strftime("%Y-%m-%d %H:%M:%S").to_string()
    }

    fn zoned(&self, milliseconds: u64) -> ZonedDateTime {
        let time = i64::try_from(milliseconds).ok().and_then(|time| Timestamp::from_millisecond(time).ok());
        time.unwrap_or(Timestamp::UNIX_EPOCH).to_zoned_datetime(self.zone.clone())
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let last = self.last.to_zoned_datetime(self.zone.clone());
        let is_whole_day = (last.hour(), last.minute()) == (23, 59);
        last.strftime(if is_whole_day { "%Y-%m-%d" } else { "%Y-%m-%d %H:%M:%S" }).fmt(f)
    }
}

/// Parses an age such as `3d`, `1h30m`, `2 weeks ago`, `last week` or `now`. Case is ignored, except that `6M` means
/// months and `6m` minutes.
fn age(typed: &str) -> Option<Span> {
    let mut text = String::new();
    for word in typed.split_inclusive(|c: char| !c.is_alphabetic()) {
        match word.strip_prefix('M') {
            Some(rest) if !rest.starts_with(char::is_alphabetic) => text += &format!("mo{rest}"),
            _ => text += &word.to_lowercase(),
        }
    }
    if text == "now" {
        return Some(Span::new());
    }
    let text = text.strip_suffix("ago").unwrap_or(&text).trim_end();
    let unit = ["last ", "a ", "an "].into_iter().find_map(|word| text.strip_prefix(word));
    let text = unit.map_or_else(|| text.to_owned(), |unit| format!("1 {unit}"));
    let has_unit = text.starts_with(|c: char| c.is_ascii_digit()) && text.ends_with(char::is_alphabetic);
    text.parse().ok().filter(|_| has_unit && !text.contains(':'))
}

/// Splits a trailing time of day off `text`. A time of day contains a colon, or ends in `am` or `pm`.
fn split_clock(text: &str) -> (&str, Option<&str>) {
    let hour_end =
        text.find(':').or_else(|| Some(text.strip_suffix("am").or(text.strip_suffix("pm"))?.trim_end().len()));
    let Some(hour_end) = hour_end else { return (text, None) };
    let (day, clock) = text.split_at(text[..hour_end].trim_end_matches(|c: char| c.is_ascii_digit()).len());
    let day = day.trim_end_matches([' ', ',', '_']);
    let after_digit = day.strip_suffix('t').filter(|date| date.ends_with(|c: char| c.is_ascii_digit()));
    (after_digit.or(day.strip_suffix(" at")).unwrap_or(day), Some(clock))
}

fn number<T: std::str::FromStr>(digits: &str) -> Option<T> {
    digits.parse().ok().filter(|_| digits.bytes().all(|byte| byte.is_ascii_digit()))
}

/// Parses `9:00`, `9 pm` or `09:00:30.5+02:00`. Returns the time, its precision, and any UTC offset.
fn time_of_day(text: &str) -> Option<(Time, Span, Option<Offset>)> {
    let (clock, rest) =
        text.split_at(text.find(|c: char| !c.is_ascii_digit() && !":.".contains(c)).unwrap_or(text.len()));
    let (clock, fraction) = clock.split_once('.').map_or((clock, None), |(clock, fraction)| (clock, Some(fraction)));
    let parts: Vec<i8> = clock.split(':').map(number).collect::<Option<_>>()?;
    let (mut hour, minute, second, length) = match (&parts[..], fraction) {
        (&[hour], None) => (hour, 0, 0, 1.minute()),
        (&[hour, minute], None) => (hour, minute, 0, 1.minute()),
        (&[hour, minute, second], None) => (hour, minute, second, 1.second()),
        (&[hour, minute, second], Some(_)) => (hour, minute, second, 1.millisecond()),
        _ => return None,
    };
    let milliseconds: i32 = number(&format!("{:0<3.3}", fraction.unwrap_or("")))?;
    let mut offset = None;
    match rest.trim() {
        "" => {}
        half @ ("am" | "pm") if (1..=12).contains(&hour) => hour = hour % 12 + if half == "pm" { 12 } else { 0 },
        "z" | "utc" => offset = Some(Offset::UTC),
        signed => {
            let digits = signed.strip_prefix(['+', '-'])?.replace(':', "");
            let hours_and_minutes: i32 = number(&format!("{digits:0<4}")).filter(|_| [2, 4].contains(&digits.len()))?;
            let seconds = hours_and_minutes / 100 * 3600 + hours_and_minutes % 100 * 60;
            offset = Some(Offset::from_seconds(if signed.starts_with('-') { -seconds } else { seconds }).ok()?);
        }
    }
    Some((Time::new(hour, minute, second, milliseconds * 1_000_000).ok()?, length, offset))
}

/// Parses a day or a month. Returns the first day of that period and its length.
fn days(text: &str, today: Date) -> Option<(Date, Span)> {
    let named = |names: &[&str], word: &str| names.iter().position(|name| word.len() >= 3 && name.starts_with(word));
    let month = |word: &str| named(&MONTHS, word).map(|at| at as i8 + 1);
    let day = |word: &str| number::<i8>(word.trim_end_matches(char::is_alphabetic));
    let year = |word: &str| number::<i16>(word).filter(|_| word.len() == 4);
    let date = |year, month, day| Date::new(year?, month?, day?).ok();
    // A date without a year means its most recent occurrence.
    let recent = |month, day| {
        let candidates = [today.year(), today.year() - 1].map(|year| date(Some(year), month, day));
        candidates.into_iter().flatten().find(|date| *date <= today)
    };
    let words: Vec<_> = text.split([' ', ',', '-', '/', '.']).filter(|word| !word.is_empty()).collect();
    let found = match words[..] {
        ["today"] => Some(today),
        ["yesterday"] => today.yesterday().ok(),
        ["tomorrow"] => today.tomorrow().ok(),
        [digits] if digits.len() == 8 && digits.is_ascii() => {
            date(year(&digits[..4]), number(&digits[4..6]), number(&digits[6..]))
        }
        [word] | ["last", word] => {
            let weekday = Weekday::from_monday_zero_offset(named(&WEEKDAYS, word)? as i8).ok()?;
            today.nth_weekday(-1, weekday).ok()
        }
        [a, b] if year(a).is_some() => return Some((date(year(a), number(b), Some(1))?, 1.month())),
        [a, b] if year(b).is_some() => return Some((date(year(b), month(a), Some(1))?, 1.month())),
        [a, b] => recent(month(a), day(b)).or_else(|| recent(month(b), day(a))),
        [a, b, c] if year(a).is_some() => date(year(a), number(b), number(c)),
        [a, b, c] if month(a).is_some() => date(year(c), month(a), day(b)),
        [a, b, c] if month(b).is_some() => date(year(c), month(b), day(a)),
        // A date written with dots always has the day first.
        _ => {
            slashed(text).and_then(|(day_first, month_first)| day_first.or(month_first.filter(|_| !text.contains('.'))))
        }
    };
    Some((found?, 1.day()))
}

/// Parses a date such as `03/05/2026` both ways. Returns the day-first and the month-first result.
fn slashed(text: &str) -> Option<(Option<Date>, Option<Date>)> {
    let [a, b, year] = text.split(['/', '-', '.']).map(str::trim).collect::<Vec<_>>()[..] else { return None };
    let (a, b, year) = (number(a)?, number(b)?, number(year).filter(|_| year.len() == 4)?);
    Some((Date::new(year, b, a).ok(), Date::new(year, a, b).ok()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Sunday, 10 May 2026, 12:30 in a zone with summer time.
    fn now() -> ZonedDateTime {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        "2026-05-10T10:30:00Z".parse::<Timestamp>().unwrap().to_zoned_datetime(zone)
    }

    #[test]
    fn times_are_read_as_people_write_them() {
        let may_3 = "2026-05-03T23:59:59.999+02:00";
        let days = [
            "2026-05-03",
            "2026-5-3",
            "20260503",
            "2026/05/03",
            "03.05.2026",
            "3 May 2026",
            "May 3rd, 2026",
            "may 3",
            "Sunday",
            "'2026-05-03'",
        ];
        for (text, end) in days.map(|day| (day, may_3)).into_iter().chain([
            ("2026-05-03 09:00", "2026-05-03T09:00:59.999+02:00"),
            ("2026-05-03T09:00:05", "2026-05-03T09:00:05.999+02:00"),
            ("2026-05-03T09:00:05Z", "2026-05-03T09:00:05.999+00:00"),
            ("2026-05-03T09:00:05.25-03:30", "2026-05-03T09:00:05.250-03:30"),
            ("2026-02", "2026-02-28T23:59:59.999+01:00"),
            ("2026-03-29", "2026-03-29T23:59:59.999+02:00"),
            ("25/12/2025", "2025-12-25T23:59:59.999+01:00"),
            ("12/25/2025", "2025-12-25T23:59:59.999+01:00"),
            ("25 dec", "2025-12-25T23:59:59.999+01:00"),
            ("today", "2026-05-10T23:59:59.999+02:00"),
            ("yesterday 17:49", "2026-05-09T17:49:59.999+02:00"),
            ("yesterday at 5 pm", "2026-05-09T17:00:59.999+02:00"),
            ("9:05", "2026-05-10T09:05:59.999+02:00"),
            ("12:30", "2026-05-10T12:30:59.999+02:00"),
            ("11 pm", "2026-05-09T23:00:59.999+02:00"),
            ("23:00-11:00", "2026-05-09T23:00:59.999-11:00"),
            ("3d", "2026-05-07T12:30:00.000+02:00"),
            ("6M", "2025-11-10T12:30:00.000+01:00"),
            ("6m", "2026-05-10T12:24:00.000+02:00"),
            ("6 Minutes ago", "2026-05-10T12:24:00.000+02:00"),
            ("1y", "2025-05-10T12:30:00.000+02:00"),
            ("1Y1M2d", "2025-04-08T12:30:00.000+02:00"),
            ("1h30m", "2026-05-10T11:00:00.000+02:00"),
            ("Last week", "2026-05-03T12:30:00.000+02:00"),
            ("last month", "2026-04-10T12:30:00.000+02:00"),
            ("an hour ago", "2026-05-10T11:30:00.000+02:00"),
            ("2 weeks ago", "2026-04-26T12:30:00.000+02:00"),
        ]) {
            assert_eq!(
                Moment::parse(text, &now()).map(|moment| moment.end_with_offset()).as_deref(),
                Ok(end),
                "{text}"
            );
            assert_eq!(Moment::parse(end, &now()).unwrap().end_with_offset(), end);
        }
    }

    #[test]
    fn what_is_no_time_or_two_is_refused() {
        for text in ["", "3", "v3", "2026", "2099-02-30", "25:00", "2x.png", "03/05/26", "home"] {
            assert_eq!(Moment::parse(text, &now()).unwrap_err(), MomentError::Unknown(text.to_owned()));
        }
        let refusal = Moment::parse("03/05/2026", &now()).unwrap_err();
        assert_eq!(refusal.to_string(), "03/05/2026 can mean 2026-05-03 or 2026-03-05");
    }

    #[test]
    fn a_moment_in_the_future_is_refused_where_a_past_one_is_meant() {
        for text in ["tomorrow", "2062-05-03", "2026-10-05", "today 12:31", "2026-06"] {
            assert_eq!(Moment::parse_past(text, &now()).unwrap_err(), MomentError::Future(text.to_owned()));
        }
        for text in ["now", "today", "2026-05", "12:31", "25 dec"] {
            Moment::parse_past(text, &now()).expect(text);
        }
    }

    proptest! {
        #[test]
        fn any_text_is_read_or_refused(text in "([0-9]{1,5}|[-:./ +é]|[tzd]|pm|may|ago){0,10}") {
            if let Ok(moment) = Moment::parse(&text, &now()) {
                prop_assert!(moment.first_millisecond() <= moment.last_millisecond(), "{}", moment);
            }
        }
    }
}
