//! Formats times for people, in the time zone of this machine.

use jiff::{Timestamp, ZonedDateTime};

/// Formats an RFC 3339 time as "17:49", "yesterday 17:49", "tomorrow 17:43" or "2026-03-01 17:49". Text that is not a
/// time is returned escaped.
pub(super) fn format(rfc3339: &str) -> String {
    rfc3339.parse().map_or_else(|_| super::text::escape(rfc3339), |time| relative_to(time, &ZonedDateTime::now()))
}

/// Formats Unix milliseconds as "2026-03-01 17:49", including the date even if it is today.
pub(super) fn in_full(milliseconds: i64) -> String {
    let time = Timestamp::from_millisecond(milliseconds).unwrap_or_default();
    time.to_zoned_datetime(ZonedDateTime::now().time_zone().clone()).strftime("%Y-%m-%d %H:%M").to_string()
}

fn relative_to(time: Timestamp, now: &ZonedDateTime) -> String {
    let time = time.to_zoned_datetime(now.time_zone().clone());
    let pattern = match time.date() {
        date if date == now.date() => "%H:%M",
        date if now.date().yesterday().is_ok_and(|day| day == date) => "yesterday %H:%M",
        date if now.date().tomorrow().is_ok_and(|day| day == date) => "tomorrow %H:%M",
        _ => "%Y-%m-%d %H:%M",
    };
    time.strftime(pattern).to_string()
}

/// Formats the day of an RFC 3339 time: the weekday within the last six days, and else the date.
pub(super) fn day(rfc3339: &str) -> String {
    let time = rfc3339.parse::<Timestamp>().unwrap_or_default();
    let is_recent = Timestamp::now().duration_since(time).as_hours() < 6 * 24;
    time.to_zoned_datetime(ZonedDateTime::now().time_zone().clone())
        .strftime(if is_recent { "%A" } else { "%Y-%m-%d" })
        .to_string()
}

#[cfg(test)]
mod tests {
    use jiff::tz::{TimeZone, offset};

    use super::*;

    #[test]
    fn days_change_at_local_midnight() {
        let time = |text: &str| text.parse::<Timestamp>().expect("a valid time");
        let now = time("2026-03-01T10:00:00Z").to_zoned_datetime(TimeZone::fixed(offset(2)));
        for (utc, local) in [
            ("2026-02-27T21:59:00Z", "2026-02-27 23:59"),
            ("2026-02-28T21:59:59.9Z", "yesterday 23:59"),
            ("2026-02-28T22:00:00Z", "00:00"),
            ("2026-03-01T22:00:00Z", "tomorrow 00:00"),
            ("2026-03-02T22:00:00Z", "2026-03-03 00:00"),
        ] {
            assert_eq!(relative_to(time(utc), &now), local);
        }
    }

    #[test]
    fn invalid_time_is_shown_escaped() {
        assert_eq!(format("soon\n"), "soon\\n");
    }
}
