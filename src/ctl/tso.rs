//! `roostctl tso now|decode`. A 64-bit hybrid timestamp is Unix milliseconds followed by an 18-bit logical counter.

use std::time::{Duration, UNIX_EPOCH};

use clap::Subcommand;
use roost_cluster::leader::tso::LOGICAL_BITS;
use roost_state_machine::pb::admin::TsoNowRequest;
use serde::Serialize;

use super::context::Context;
use super::exit::CtlError;
use super::output::{Report, format_pairs};

const JSON_HELP: &str = "\
JSON: {\"timestamp\": n, \"physical_ms\": n, \"logical\": n, \"utc\": \"2026-01-02T03:04:05.678Z\"}
A timestamp exceeds 2^53: read it with a parser that keeps 64-bit integers.";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Get one timestamp from the oracle
    #[command(after_help = JSON_HELP)]
    Now,
    /// Decode a timestamp; needs no cluster
    #[command(after_help = JSON_HELP)]
    Decode {
        /// Decimal, or hexadecimal with 0x
        #[arg(value_name = "TIMESTAMP", value_parser = parse_timestamp)]
        timestamp: u64,
    },
}

pub async fn run(ctx: &Context, command: Command) -> Result<(), CtlError> {
    let timestamp = match command {
        Command::Decode { timestamp } => timestamp,
        Command::Now => {
            ctx.dialer.call_leader(TsoNowRequest {}, async |mut client, req| client.tso_now(req).await).await?.timestamp
        }
    };
    ctx.output.print(&Timestamp::from(timestamp))
}

fn parse_timestamp(text: &str) -> Result<u64, String> {
    let parsed = match text.strip_prefix("0x").or_else(|| text.strip_prefix("0X")) {
        Some(digits) if !digits.starts_with('+') => u64::from_str_radix(digits, 16),
        _ => text.parse(),
    };
    parsed.map_err(|error| format!("not a 64-bit timestamp: {error}"))
}

#[derive(Debug, PartialEq, Eq, Serialize)]
struct Timestamp {
    timestamp: u64,
    physical_ms: u64,
    logical: u64,
    utc: String,
}

impl From<u64> for Timestamp {
    fn from(timestamp: u64) -> Self {
        let physical_ms = timestamp >> LOGICAL_BITS;
        let logical = timestamp & ((1 << LOGICAL_BITS) - 1);
        Timestamp { timestamp, physical_ms, logical, utc: format_ts(timestamp) }
    }
}

impl Report for Timestamp {
    fn table(&self) -> String {
        format_pairs(&[
            ("timestamp", self.timestamp.to_string()),
            ("physical_ms", self.physical_ms.to_string()),
            ("logical", self.logical.to_string()),
            ("utc", self.utc.clone()),
        ])
    }
}

/// Formats the physical part of a hybrid timestamp as ISO 8601.
pub fn format_ts(timestamp: u64) -> String {
    format_utc(timestamp >> LOGICAL_BITS)
}

/// Formats milliseconds since 1970 as ISO 8601.
fn format_utc(unix_ms: u64) -> String {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(unix_ms)).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timestamp_is_decoded() {
        let physical_ms = 1_767_323_045_678; // 2026-01-02T03:04:05.678Z
        let decoded = Timestamp::from(physical_ms << 18 | 42);
        assert_eq!((decoded.physical_ms, decoded.logical), (physical_ms, 42));
        assert_eq!(decoded.utc, "2026-01-02T03:04:05.678Z");
        assert!(serde_json::to_string(&decoded).unwrap().starts_with(r#"{"timestamp":463293132"#));
    }

    #[test]
    fn the_ends_of_the_range() {
        assert_eq!(Timestamp::from(0).utc, "1970-01-01T00:00:00.000Z");
        let last = Timestamp::from(u64::MAX);
        assert_eq!((last.physical_ms, last.logical), ((1 << 46) - 1, (1 << 18) - 1));
        assert_eq!(last.utc, "4199-11-24T01:22:57.663Z");
    }

    #[test]
    fn leap_days_and_ends_of_years() {
        let day = 86_400_000;
        assert_eq!(format_utc(11_016 * day), "2000-02-29T00:00:00.000Z");
        assert_eq!(format_utc(11_017 * day - 1), "2000-02-29T23:59:59.999Z");
        assert_eq!(format_utc(19_722 * day), "2023-12-31T00:00:00.000Z");
        assert_eq!(format_utc(47_540 * day), "2100-02-28T00:00:00.000Z");
        assert_eq!(format_utc(47_541 * day), "2100-03-01T00:00:00.000Z");
    }

    #[test]
    fn decimal_and_hexadecimal() {
        assert_eq!(parse_timestamp("18446744073709551615"), Ok(u64::MAX));
        assert_eq!(parse_timestamp("0xff"), Ok(255));
        for bad in ["", "-1", "0x", "0x+1", "18446744073709551616", "1e3"] {
            assert!(parse_timestamp(bad).is_err(), "{bad}");
        }
    }
}
