//! Groups photos by month. A camera's clock has no time zone, so its times are treated as UTC.

use jiff::{
    Timestamp,
    civil::{Date, DateTime},
    tz::Offset,
};
use serde::Serialize;

/// A run of consecutive list entries from the same month.
#[derive(Serialize)]
pub(crate) struct MonthRun {
    /// The month, such as `2026-05`. `None` for folders.
    month: Option<String>,
    count: usize,
}

pub(super) fn clock_seconds(time: DateTime) -> Option<i64> {
    Some(Offset::UTC.to_timestamp(time).ok()?.as_second())
}

pub(crate) fn clock_time(seconds: i64) -> Option<DateTime> {
    Some(Offset::UTC.to_datetime(Timestamp::from_second(seconds).ok()?))
}

/// Returns the first day of a time's month.
pub(crate) fn month_of(seconds: Option<i64>) -> Option<Date> {
    Some(clock_time(seconds?)?.date().first_of_month())
}

pub(crate) fn month_runs(times: impl Iterator<Item = Option<i64>>) -> Vec<MonthRun> {
    let months: Vec<_> = times.map(month_of).collect();
    let text = |month: Date| month.strftime("%Y-%m").to_string();
    months.chunk_by(PartialEq::eq).map(|run| MonthRun { month: run[0].map(text), count: run.len() }).collect()
}
