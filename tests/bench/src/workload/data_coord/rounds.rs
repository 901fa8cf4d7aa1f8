//! Times the leader's compaction planning rounds from its metrics, and measures call latency during and between them.

use std::ops::Range;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Result, ensure};

use super::writer::Writer;
use crate::load::{Client, LoadStats};
use crate::metrics;

/// Makes planning rounds run as often as possible.
pub const SETTINGS: &str = "compaction: { interval_ms: 1000 }\n";
const POLL_INTERVAL: Duration = Duration::from_millis(700);
/// Long enough for a new leader to read all segments.
const TIMEOUT: Duration = Duration::from_secs(900);

pub struct RoundStats {
    pub rounds: LoadStats,
    pub during: LoadStats,
    pub between: LoadStats,
}

/// Waits until a round covers this many segments.
pub async fn wait_for_coverage(http: &str, segments: usize) -> Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let covered = gauge(&metrics::read(http).await?, "segments")?;
        if covered >= segments as f64 {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "rounds cover {covered} of {segments} segments after {TIMEOUT:?}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Sends requests continuously until `count` planning rounds have completed.
pub async fn measure(http: &str, mut writer: Writer, count: usize) -> Result<RoundStats> {
    let mut calls = Vec::new();
    let call_loop = async {
        loop {
            let started = SystemTime::now();
            if let Err(error) = writer.call().await {
                return error;
            }
            calls.push(started..SystemTime::now());
        }
    };
    let rounds = tokio::select! {
        error = call_loop => return Err(error.into()),
        rounds = tokio::time::timeout(TIMEOUT, next_rounds(http, count)) => rounds??,
    };
    let overlaps =
        |call: &Range<SystemTime>| rounds.iter().any(|round| call.start < round.end && round.start < call.end);
    let (during, between): (Vec<_>, Vec<_>) = calls.into_iter().partition(overlaps);
    ensure!(!during.is_empty() && !between.is_empty(), "no calls during or between the rounds");
    Ok(RoundStats { rounds: durations(&rounds), during: durations(&during), between: durations(&between) })
}

fn durations(spans: &[Range<SystemTime>]) -> LoadStats {
    LoadStats::new(spans.iter().map(|span| span.end.duration_since(span.start).unwrap_or_default()), Duration::ZERO)
}

async fn next_rounds(http: &str, count: usize) -> Result<Vec<Range<SystemTime>>> {
    let mut rounds = Vec::new();
    let mut last = SystemTime::now();
    while rounds.len() < count {
        tokio::time::sleep(POLL_INTERVAL).await;
        let metrics = metrics::read(http).await?;
        let end = UNIX_EPOCH + Duration::from_secs_f64(gauge(&metrics, "end_timestamp_seconds")?);
        if end > last {
            rounds.push(end - Duration::from_secs_f64(gauge(&metrics, "seconds")?)..end);
            last = end;
        }
    }
    Ok(rounds)
}

fn gauge(text: &str, name: &str) -> Result<f64> {
    metrics::value(text, &format!("roost_compaction_round_{name}"))
}
