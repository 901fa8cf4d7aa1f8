//! Parses and formats the moments and spans of a collection's history.

use chrono::DateTime;
use roost_cluster::client::data::restore_collection_request::Moment;
use roost_config::value::parse_duration_ms;

const SPAN_UNITS: [(&str, u64); 4] = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000)];

/// Parses RFC 3339, or a distance from now. A time without a zone is refused, because a guess would be hours off.
pub fn parse_moment(text: &str) -> Result<Moment, String> {
    let text = text.trim();
    if let Ok(time) = DateTime::parse_from_rfc3339(text) {
        return u64::try_from(time.timestamp_millis()).map(Moment::AtMs).map_err(|_| "before 1970".to_owned());
    }
    parse_span_ms(text.strip_suffix(" ago").unwrap_or(text)).map(Moment::AgoMs).map_err(|_| {
        "neither a time with its zone, such as 2026-01-02T15:04:05Z or 2026-01-02T16:04:05+01:00, \
         nor a distance with its unit, such as 10m"
            .to_owned()
    })
}

/// Demands a unit, because a `7` that meant days would give up a week of history as milliseconds.
pub fn parse_span_ms(text: &str) -> Result<u64, String> {
    match parse_duration_ms(text)? {
        span_ms if span_ms == 0 || text.trim_end().ends_with(char::is_alphabetic) => Ok(span_ms),
        _ => Err("it needs a unit, as in 12h or 7d".to_owned()),
    }
}

/// Uses the largest unit that is exact, so that the text can be given to an option again.
pub fn format_span(span_ms: u64) -> String {
    let exact = SPAN_UNITS.into_iter().find(|(_, unit_ms)| span_ms > 0 && span_ms.is_multiple_of(*unit_ms));
    let (unit, unit_ms) = exact.unwrap_or(("ms", 1));
    format!("{}{unit}", span_ms / unit_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_has_a_zone_or_a_unit() {
        for text in ["2026-01-02T03:04:05.678Z", "2026-01-02T04:34:05.678+01:30", " 2026-01-02 03:04:05.6789z "] {
            assert_eq!(parse_moment(text), Ok(Moment::AtMs(1_767_323_045_678)), "{text}");
        }
        for (text, ago_ms) in [("10m", 600_000), ("1h30m ago", 5_400_000), ("0s", 0)] {
            assert_eq!(parse_moment(text), Ok(Moment::AgoMs(ago_ms)), "{text}");
        }
        for text in ["", "10", "-10m", "1767323045678", "2026-01-02", "2026-01-02T03:04:05", "1969-12-31T00:00:00Z"] {
            assert!(parse_moment(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_span_is_printed_as_it_is_typed() {
        for text in ["7d", "36h", "90m", "61s", "1500ms", "0ms"] {
            assert_eq!(format_span(parse_span_ms(text).unwrap()), text);
        }
        assert!(parse_span_ms("7").is_err());
    }
}
