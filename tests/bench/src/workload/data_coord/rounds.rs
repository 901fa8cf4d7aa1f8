//! The leader's planning rounds, as its metrics report them, and the latency of calls during and between them.

use std::ops::Range;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Result, ensure};

use super::writer::Writer;
use crate::load::{Client, Outcome};
use crate::metrics;

/// Rounds as often as possible.
pub const SETTINGS: &str = "compaction: { interval_ms: 1000 }\n";
const ASK_EVERY: Duration = Duration::from_millis(700);
/// Time for a new leader to read all segments.
const READ_IN: Duration = Duration::from_secs(900);

pub struct Measured {
    pub rounds: Outcome,
    pub during: Outcome,
    pub between: Outcome,
}

/// Waits until a round covers this many segments.
pub async fn cover(http: &str, segments: usize) -> Result<()> {
    let deadline = Instant::now() + READ_IN;
    loop {
        let covered = gauge(&metrics::read(http).await?, "segments")?;
        if covered >= segments as f64 {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "rounds cover {covered} of {segments} segments after {READ_IN:?}");
        tokio::time::sleep(ASK_EVERY).await;
    }
}

/// Makes calls for this number of rounds.
pub async fn measure(http: &str, mut writer: Writer, count: usize) -> Result<Measured> {
    let mut calls = Vec::new();
    let calling = async {
        loop {
            let began = SystemTime::now();
            if let Err(error) = writer.call().await {
                return error;
            }
            calls.push(began..SystemTime::now());
        }
    };
    let rounds = tokio::select! {
        error = calling => return Err(error.into()),
        rounds = tokio::time::timeout(READ_IN, next_rounds(http, count)) => rounds??,
    };
    let overlaps =
        |call: &Range<SystemTime>| rounds.iter().any(|round| call.start < round.end && round.start < call.end);
    let (during, between): (Vec<_>, Vec<_>) = calls.into_iter().partition(overlaps);
    ensure!(!during.is_empty() && !between.is_empty(), "no calls during or between the rounds");
    Ok(Measured { rounds: durations(&rounds), during: durations(&during), between: durations(&between) })
}

fn durations(spans: &[Range<SystemTime>]) -> Outcome {
    Outcome::of(spans.iter().map(|span| span.end.duration_since(span.start).unwrap_or_default()), Duration::ZERO)
}

async fn next_rounds(http: &str, count: usize) -> Result<Vec<Range<SystemTime>>> {
    let (mut rounds, mut last) = (Vec::new(), SystemTime::now());
    while rounds.len() < count {
        tokio::time::sleep(ASK_EVERY).await;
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
