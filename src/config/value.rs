//! Lenient parsers for numbers, booleans, durations and sizes. Errors quote the input, so never use them for secrets.

const MIB: f64 = 1_048_576.0;
/// Far above every setting, and within the range of `u64`.
const QUANTITY_MAX: f64 = 1e19;

/// The spellings of each unit, in lower case, with its factor.
type Units = [(&'static [&'static str], f64)];

const TIME_UNITS: &Units = &[
    (&["ns"], 1e-6),
    (&["us", "µs"], 1e-3),
    (&["ms", "msec"], 1.0),
    (&["s", "sec", "secs", "second", "seconds"], 1e3),
    (&["m", "min", "mins", "minute", "minutes"], 60e3),
    (&["h", "hr", "hour", "hours"], 3600e3),
    (&["d", "day", "days"], 86_400e3),
    (&["w", "week", "weeks"], 604_800e3),
];

/// As in Milvus, `MB` is the same as `MiB`.
const SIZE_UNITS: &Units = &[
    (&["b", "byte", "bytes"], 1.0),
    (&["k", "kb", "ki", "kib"], 1024.0),
    (&["m", "mb", "mi", "mib"], MIB),
    (&["g", "gb", "gi", "gib"], 1024.0 * MIB),
    (&["t", "tb", "ti", "tib"], MIB * MIB),
];

/// Parses a duration such as `10s`, `1.5h` or `1m30s`. A bare number means milliseconds.
pub fn parse_duration_ms(text: &str) -> Result<u64, String> {
    if let Some(ms) = parse_u64(text) {
        return Ok(ms);
    }
    match parse_quantity(text, TIME_UNITS) {
        Some(ms) if ms == 0.0 || ms >= 0.5 && (ms - ms.round()).abs() < 1e-4 => Ok(ms.round() as u64),
        Some(_) => Err(parse_error(text, "a whole number of milliseconds")),
        None => Err(parse_error(text, "a time (such as 500ms, 10s or 1h30m)")),
    }
}

/// Parses a size such as `256MiB` or `1.5 GB`. A bare number means bytes.
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    let size = parse_u64(text).or_else(|| parse_quantity(text, SIZE_UNITS).map(|size| size.round() as u64));
    size.ok_or_else(|| parse_error(text, "a size (such as 4096, 256MiB or 1.5GiB)"))
}

/// Parses a size or a rate into MiB. A bare number means MiB.
pub(super) fn parse_mib(text: &str) -> Result<f64, String> {
    let size = text.trim().trim_end_matches("/s");
    let mib = parse_f64(size).ok().or_else(|| parse_quantity(size, SIZE_UNITS).map(|size| size / MIB));
    mib.ok_or_else(|| parse_error(text, "a number of MiB or a size (such as 512KiB or 2GiB)"))
}

/// Parses `true`, `yes`, `on`, `1` and their opposites, ignoring case.
pub fn parse_bool(text: &str) -> Result<bool, String> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "t" | "yes" | "y" | "on" | "1" => Ok(true),
        "false" | "f" | "no" | "n" | "off" | "0" => Ok(false),
        _ => Err(parse_error(text, "true or false")),
    }
}

/// Parses an integer, also in the forms `0x20`, `65_536`, `8.0` and Helm's `6.7108864e+07`.
pub fn parse_int(text: &str) -> Result<i128, String> {
    let literal = text.trim().replace('_', "").to_ascii_lowercase();
    let magnitude = literal.strip_prefix(['-', '+']).unwrap_or(&literal);
    if let Some(thousands) = magnitude.strip_suffix(".000")
        && (1..=3).contains(&thousands.len())
        && !thousands.starts_with('0')
    {
        return Err(format!("`{}` may mean {thousands} or {thousands}000; write it without the dot", text.trim()));
    }
    let magnitude = parse_magnitude(magnitude).ok_or_else(|| parse_error(text, "a whole number"))?;
    Ok(if literal.starts_with('-') { -magnitude } else { magnitude })
}

fn parse_magnitude(digits: &str) -> Option<i128> {
    if digits.starts_with(['-', '+']) {
        return None;
    }
    for (prefix, radix) in [("0x", 16), ("0o", 8), ("0b", 2)] {
        if let Some(rest) = digits.strip_prefix(prefix) {
            return u64::from_str_radix(rest, radix).ok().map(i128::from);
        }
    }
    let is_whole = |number: &f64| number.fract() == 0.0 && *number < QUANTITY_MAX;
    digits.parse().ok().or_else(|| digits.parse::<f64>().ok().filter(is_whole).map(|number| number as i128))
}

/// Parses a number. Only YAML's `.inf` and `.nan` spellings yield non-finite values.
pub(super) fn parse_f64(text: &str) -> Result<f64, String> {
    match text.trim().to_ascii_lowercase().as_str() {
        ".inf" | "+.inf" => Ok(f64::INFINITY),
        "-.inf" => Ok(f64::NEG_INFINITY),
        ".nan" => Ok(f64::NAN),
        literal => {
            let finite = literal.parse::<f64>().ok().filter(|number| number.is_finite());
            finite
                .or_else(|| parse_int(literal).ok().map(|int| int as f64))
                .ok_or_else(|| parse_error(text, "a number"))
        }
    }
}

fn parse_u64(text: &str) -> Option<u64> {
    u64::try_from(parse_int(text).ok()?).ok()
}

/// Adds up one or more numbers, each with a unit.
fn parse_quantity(text: &str, units: &Units) -> Option<f64> {
    let lower = text.to_lowercase();
    let mut rest = lower.trim();
    let mut sum = 0.0;
    loop {
        let (digits, after) = split_while(rest, |ch| ch.is_ascii_digit() || ch == '.');
        let (unit, after) = split_while(after, char::is_alphabetic);
        let (_, factor) = units.iter().find(|(names, _)| names.contains(&unit))?;
        sum += digits.parse::<f64>().ok()? * factor;
        if after.is_empty() {
            return (sum < QUANTITY_MAX).then_some(sum);
        }
        rest = after;
    }
}

/// Splits `text` after the leading characters that satisfy `pred`, and trims the start of the remainder.
fn split_while(text: &str, pred: fn(char) -> bool) -> (&str, &str) {
    let (head, rest) = text.split_at(text.find(|ch| !pred(ch)).unwrap_or(text.len()));
    (head, rest.trim_start())
}

fn parse_error(text: &str, expected: &str) -> String {
    format!("`{}` is not {expected}", text.trim().escape_debug())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_units() {
        for (text, ms) in [
            ("250", 250),
            ("1e3", 1000),
            ("0s", 0),
            (" 10s\r", 10_000),
            ("0.1 s", 100),
            ("1m30s", 90_000),
            ("1H 30M", 5_400_000),
            ("2000us", 2),
            ("7 days", 604_800_000),
        ] {
            assert_eq!(parse_duration_ms(text), Ok(ms), "{text}");
        }
        for text in ["", "s", "-1", "-1s", "1.5", "1ns", "1500us", "1m30", "5MiB", "1,5s", "99999999999999999999d"] {
            assert!(parse_duration_ms(text).is_err(), "{text}");
        }
    }

    #[test]
    fn sizes_have_binary_units() {
        for text in ["268435456", "2.68435456e+08", "256MiB", "256 MB", "256Mi", "256m", "0.25GiB", "262144kb"] {
            assert_eq!(parse_bytes(text), Ok(256 << 20), "{text}");
        }
        for text in ["", "MiB", "-1", "1.5", "10s", "1,5GiB", "99999999TiB"] {
            assert!(parse_bytes(text).is_err(), "{text}");
        }
        for (text, size) in [("2", 2.0), ("-1", -1.0), ("512KiB", 0.5), ("2GiB", 2048.0), ("4 MiB/s", 4.0)] {
            assert_eq!(parse_mib(text), Ok(size), "{text}");
        }
    }

    #[test]
    fn a_whole_number_is_never_rounded_or_guessed() {
        for (text, whole) in [("+32", 32), ("-0x20", -32), ("65_536", 65_536), ("8.0", 8), ("6.7108864e+07", 64 << 20)]
        {
            assert_eq!(parse_int(text), Ok(whole), "{text}");
        }
        assert_eq!(parse_int("18446744073709551615"), Ok(u64::MAX.into()));
        for text in ["", "-", "--1", "1.5", "1,000", "10.000", "inf", "nan", "1e300", "0x-1", "ten"] {
            assert!(parse_int(text).is_err(), "{text}");
        }
    }

    #[test]
    fn booleans_have_several_spellings() {
        assert!(["true", "Yes", "ON", "1"].into_iter().all(|text| parse_bool(text) == Ok(true)));
        assert!(["False", "no", "off\r", "0"].into_iter().all(|text| parse_bool(text) == Ok(false)));
        assert_eq!(parse_bool("maybe").unwrap_err(), "`maybe` is not true or false");
    }
}
