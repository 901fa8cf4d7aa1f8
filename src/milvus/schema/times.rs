//! Parses and formats TIMESTAMPTZ values and time zones as Milvus does. A local time is converted to UTC before the
//! Raft proposal, so the stored value does not depend on the time zone database in each node's binary.

use chrono::{DateTime, Duration, NaiveDate, NaiveDateTime, Offset, TimeZone};
use chrono_tz::Tz;
use roost_state_machine::error::{Rejection, trim_for_error};
use roost_state_machine::pb::common::KeyValuePair;
use roost_state_machine::state::TIME_ZONE;

use super::params;

const MICROS_PER_SECOND: i64 = 1_000_000;
/// The allowed offsets from UTC in hours.
const OFFSET_HOURS: std::ops::RangeInclusive<i64> = -12..=14;

/// Checks the time zone that the properties set, if any.
pub(super) fn check_zone(properties: &[KeyValuePair]) -> Result<(), Rejection> {
    match params::get(properties, TIME_ZONE) {
        Some(name) if parse_zone(name).is_none() => {
            Err(Rejection::invalid(format!("unknown or invalid IANA Time Zone ID: {}", trim_for_error(name))))
        }
        _ => Ok(()),
    }
}

/// Returns the time zone that the properties set, or UTC.
pub(super) fn zone_or_utc(properties: &[KeyValuePair]) -> Tz {
    params::get(properties, TIME_ZONE).and_then(parse_zone).unwrap_or(Tz::UTC)
}

fn parse_zone(name: &str) -> Option<Tz> {
    name.parse().ok()
}

/// Parses a time such as `2025-01-31T12:30:00.5+08:00` to Unix microseconds. The `T` may be a space, in which case the
/// offset may be shortened to `+08`. The offset may also be `Z`, or omitted for a local time in `zone`.
pub(super) fn parse(text: &str, zone: Tz) -> Result<i64, Rejection> {
    let invalid = || Rejection::invalid(format!("invalid timestamp string: '{text}'. Does not match any known format"));
    let (local, micros, offset) = parse_parts(text).ok_or_else(invalid)?;
    let offset = match offset {
        Some(offset) if !(OFFSET_HOURS.start() * 3600..=OFFSET_HOURS.end() * 3600).contains(&offset) => {
            let hours = offset / 3600;
            let min = OFFSET_HOURS.start();
            let max = OFFSET_HOURS.end();
            return Err(Rejection::invalid(format!(
                "UTC offset hour {hours} is out of the valid range [{min}, {max}]"
            )));
        }
        Some(offset) => offset,
        None => zone_offset(zone, local).ok_or_else(invalid)?,
    };
    // Years have at most four digits, so the products cannot overflow.
    Ok((local.and_utc().timestamp() - offset) * MICROS_PER_SECOND + micros)
}

/// Returns the local date and time, the fractional microseconds, and the UTC offset in seconds, if any.
fn parse_parts(text: &str) -> Option<(NaiveDateTime, i64, Option<i64>)> {
    let (date, time) = text.split_at_checked(10)?;
    let separator = time.chars().next().filter(|c| matches!(c, 'T' | ' '))?;
    let mut date = date.split('-');
    let date = (parse_digits(date.next()?, 4)?, parse_digits(date.next()?, 2)?, parse_digits(date.next()?, 2)?);
    let time = time.get(1..)?;
    let (time, offset) = time.split_at(time.find(['Z', '+', '-']).unwrap_or(time.len()));
    let (clock, micros) = match time.split_once(['.', ',']) {
        None => (time, 0),
        Some((clock, fraction)) => (clock, fraction_micros(fraction)?),
    };
    let mut clock = clock.split(':');
    let hour = clock.next()?;
    let hour = parse_digits(hour, 1).or_else(|| parse_digits(hour, 2))?;
    let minute = parse_digits(clock.next()?, 2)?;
    let second = parse_digits(clock.next()?, 2)?;
    if clock.next().is_some() {
        return None;
    }
    let local = NaiveDate::from_ymd_opt(i32::from(date.0), date.1.into(), date.2.into())?;
    let local = local.and_hms_opt(hour.into(), minute.into(), second.into())?;
    let offset = match offset {
        "" => None,
        "Z" => Some(0),
        signed => Some(offset_seconds(signed, separator == ' ')?),
    };
    Some((local, micros, offset))
}

/// Formats an instant in a time zone, without zeros at the end of the fraction.
pub(super) fn format_timestamp(micros: i64, zone: Tz) -> Option<String> {
    let time = DateTime::from_timestamp_micros(micros)?.with_timezone(&zone);
    let fraction = match micros.rem_euclid(MICROS_PER_SECOND) {
        0 => String::new(),
        micros => format!(".{micros:06}").trim_end_matches('0').to_owned(),
    };
    let offset = match time.offset().fix().local_minus_utc() / 60 {
        0 => "Z".to_owned(),
        minutes => {
            let sign = if minutes < 0 { '-' } else { '+' };
            format!("{sign}{:02}:{:02}", minutes.abs() / 60, minutes.abs() % 60)
        }
    };
    Some(format!("{}{fraction}{offset}", time.format("%Y-%m-%dT%H:%M:%S")))
}

/// Returns the offset of a local time in seconds east of UTC. A time that a DST change repeats resolves to its first
/// occurrence, and a time that it skips gets the offset from before the change.
fn zone_offset(zone: Tz, local: NaiveDateTime) -> Option<i64> {
    let earliest = zone.offset_from_local_datetime(&local).earliest();
    let offset = match earliest {
        Some(offset) => offset,
        None => zone.offset_from_local_datetime(&local.checked_sub_signed(Duration::days(1))?).earliest()?,
    };
    Some(offset.fix().local_minus_utc().into())
}

/// Parses a number with exactly `digits` digits.
fn parse_digits(text: &str, digits: usize) -> Option<u16> {
    let is_number = text.len() == digits && text.bytes().all(|byte| byte.is_ascii_digit());
    if is_number { text.parse().ok() } else { None }
}

/// Parses `+08:00` to seconds, and `+08` if `allow_short` is set.
fn offset_seconds(text: &str, allow_short: bool) -> Option<i64> {
    let sign = if text.starts_with('-') { -1 } else { 1 };
    let (hours, minutes) = match text.get(1..)?.split_once(':') {
        Some((hours, minutes)) => (parse_digits(hours, 2)?, parse_digits(minutes, 2)?),
        None if allow_short => (parse_digits(text.get(1..)?, 2)?, 0),
        None => return None,
    };
    // The bounds are inclusive because Go accepts 24 hours and 60 minutes.
    (hours <= 24 && minutes <= 60).then(|| sign * (i64::from(hours) * 3600 + i64::from(minutes) * 60))
}

/// Parses the digits after the decimal point and truncates them to microseconds.
fn fraction_micros(digits: &str) -> Option<i64> {
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    format!("{digits:0<6}").get(..6)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_in(text: &str, zone: &str) -> Result<i64, String> {
        parse(text, zone.parse().unwrap()).map_err(|error| error.reason())
    }

    #[test]
    fn times_by_example() {
        for (text, seconds) in [
            ("1970-01-01T00:00:00Z", 0),
            ("1970-01-02 00:00:01", 86_401),
            ("1970-01-01T1:00:00Z", 3600),
            ("2000-02-29T12:00:00+00:00", 951_825_600),
            ("2025-01-01T00:00:00+08:00", 1_735_660_800),
            ("2025-01-01 00:00:00+08", 1_735_660_800),
            ("2025-01-01 00:00:00-03:30", 1_735_702_200),
            ("1969-12-31T23:59:59Z", -1),
            ("0001-01-01T00:00:00Z", -62_135_596_800),
            ("9999-12-31T23:59:59Z", 253_402_300_799),
        ] {
            assert_eq!(parse_in(text, "UTC"), Ok(seconds * MICROS_PER_SECOND), "{text}");
        }
        assert_eq!(parse_in("1970-01-01T00:00:00.000001999Z", "UTC"), Ok(1));
        assert_eq!(parse_in("1970-01-01T00:00:00.5Z", "Asia/Shanghai"), Ok(500_000));
    }

    #[test]
    fn invalid_times_are_rejected() {
        for bad in [
            "",
            "2025",
            "2025-01-01",
            " 2025-01-01T00:00:00Z",
            "2025-13-01T00:00:00Z",
            "2025-02-29T00:00:00Z",
            "2025-01-01T24:00:00Z",
            "2025-01-01T00:00Z",
            "2025-01-01t00:00:00Z",
            "2025-01-01T00:00:00z",
            "2025-01-01T00:00:00+08",
            "2025-01-01T00:00:00+99:00",
            "2025-01-01T00:00:00.Z",
            "25-01-01T00:00:00Z",
            "2025-01-01T00:00:00+é",
        ] {
            let reason =
                format!("invalid timestamp string: '{bad}'. Does not match any known format: invalid parameter");
            assert_eq!(parse_in(bad, "UTC"), Err(reason));
        }
        assert_eq!(
            parse_in("2025-01-01T00:00:00+15:00", "UTC"),
            Err("UTC offset hour 15 is out of the valid range [-12, 14]: invalid parameter".into())
        );
    }

    #[test]
    fn times_without_an_offset_use_the_time_zone() {
        for (zone, local, utc) in [
            ("UTC", "2025-01-01T00:00:00", "2025-01-01T00:00:00Z"),
            ("Asia/Shanghai", "2025-01-01T00:00:00", "2024-12-31T16:00:00Z"),
            ("America/New_York", "2025-01-15 12:00:00", "2025-01-15T17:00:00Z"),
            ("America/New_York", "2025-07-15 12:00:00", "2025-07-15T16:00:00Z"),
            // This time occurs twice; the first occurrence is in summer time.
            ("Europe/Berlin", "2025-10-26T02:30:00", "2025-10-26T00:30:00Z"),
            // This time does not exist: clocks skip it.
            ("Europe/Berlin", "2025-03-30T02:30:00", "2025-03-30T01:30:00Z"),
            ("Asia/Kathmandu", "9999-12-31T23:59:59", "9999-12-31T18:14:59Z"),
        ] {
            assert_eq!(parse_in(local, zone), parse_in(utc, "UTC"), "{local} in {zone}");
            assert!(parse_in(utc, "UTC").is_ok(), "{utc}");
        }
        assert_eq!(parse_in("0001-01-01T00:00:00", "Etc/GMT-14").map(|time| time < 0), Ok(true));
    }

    #[test]
    fn instants_are_shown_in_a_time_zone() {
        for (text, zone) in [
            ("2025-01-01T00:00:00Z", "UTC"),
            ("2025-01-01T08:00:00.25+08:00", "Asia/Shanghai"),
            ("2025-07-01T00:00:00.000001-02:30", "America/St_Johns"),
        ] {
            assert_eq!(format_timestamp(parse_in(text, "UTC").unwrap(), zone.parse().unwrap()).as_deref(), Some(text));
        }
        assert_eq!(format_timestamp(i64::MAX, Tz::UTC), None);
    }

    #[test]
    fn time_zones_come_from_iana() {
        let properties = |zone: &str| [KeyValuePair { key: TIME_ZONE.into(), value: zone.into() }];
        for good in ["UTC", "Asia/Shanghai", "America/Argentina/Buenos_Aires"] {
            check_zone(&properties(good)).unwrap();
            assert_eq!(zone_or_utc(&properties(good)).name(), good);
        }
        for bad in ["", "Mars/Olympus", "asia/shanghai"] {
            let reason = format!("unknown or invalid IANA Time Zone ID: {bad}: invalid parameter");
            assert_eq!(check_zone(&properties(bad)).unwrap_err().reason(), reason);
        }
        assert_eq!((check_zone(&[]), zone_or_utc(&[])), (Ok(()), Tz::UTC));
    }
}
