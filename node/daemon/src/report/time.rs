//! Formats times for the JSON output, as RFC 3339 in UTC.

use std::time::Duration;

use jiff::Timestamp;

/// Returns the current time according to the node's clock.
pub fn timestamp_now() -> Timestamp {
    Timestamp::UNIX_EPOCH.checked_add(p2p_node_cluster::date::since_epoch()).unwrap_or(Timestamp::MAX)
}

/// Formats Unix milliseconds as RFC 3339 in UTC. An out-of-range time, which a publisher may claim, becomes the epoch.
pub fn rfc3339(milliseconds: u64) -> String {
    let timestamp = i64::try_from(milliseconds).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    timestamp.unwrap_or(Timestamp::UNIX_EPOCH).to_string()
}

/// Formats the time `delay` from now as RFC 3339 in UTC, saturating at the year 9999.
pub fn rfc3339_in(delay: Duration) -> String {
    format!("{:.0}", timestamp_now().checked_add(delay).unwrap_or(Timestamp::MAX))
}

/// Formats the time `ago` before now as RFC 3339 in UTC, saturating at the epoch.
pub(crate) fn rfc3339_ago(ago: Duration) -> String {
    format!("{:.0}", timestamp_now().checked_sub(ago).unwrap_or_default().max(Timestamp::UNIX_EPOCH))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_rfc_3339_even_when_out_of_range() {
        assert_eq!(rfc3339(1_000), "1970-01-01T00:00:01Z");
        assert_eq!(rfc3339(u64::MAX), "1970-01-01T00:00:00Z");
    }
}
