//! The benchmark report, which compares Roost ("ours") with its peer, etcd or Milvus ("theirs"). It shows each round,
//! the median of the rounds, and whether the target is met.

mod cells;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use anyhow::Result;
use comfy_table::{CellAlignment, Table, presets};
use serde::Serialize;

use crate::cluster::Side;
use crate::full_log;
use crate::load::LoadStats;
use cells::{format_number, format_optional, format_pairs};

/// The target of a metric, which the medians must meet.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Goal {
    None,
    RatioAtLeast(f64),
    RatioAtMost(f64),
    OursAtLeast(f64),
    OursAtMost(f64),
    /// Roost's value must be 0 in every round, because a median would hide a rare error.
    AlwaysZero,
}

impl fmt::Display for Goal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Goal::None => Ok(()),
            Goal::RatioAtLeast(min) => write!(f, "ratio >= {min}"),
            Goal::RatioAtMost(max) => write!(f, "ratio <= {max}"),
            Goal::OursAtLeast(min) => write!(f, "ours >= {min}"),
            Goal::OursAtMost(max) => write!(f, "ours <= {max}"),
            Goal::AlwaysZero => write!(f, "ours 0 in every round"),
        }
    }
}

/// One row of the table.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Metric {
    pub workload: &'static str,
    pub clients: u64,
    pub unit: &'static str,
    pub goal: Goal,
}

/// The latency and CPU figures of a run. CPU times are in microseconds per operation.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Figures {
    pub p50_ms: Option<f64>,
    pub p99_ms: Option<f64>,
    pub server_cpu_us: Option<f64>,
    pub load_cpu_us: Option<f64>,
}

impl Figures {
    fn from_stats(stats: &LoadStats) -> Self {
        Figures {
            p50_ms: Some(stats.latency_ms(0.5)),
            p99_ms: Some(stats.latency_ms(0.99)),
            server_cpu_us: Some(stats.cpu_us_per_call()).filter(|us| *us > 0.0),
            load_cpu_us: Some(stats.load_cpu_us_per_call()).filter(|us| *us > 0.0),
        }
    }

    /// Returns the median of each figure.
    fn medians(all: &[Figures]) -> Self {
        let median_of = |figure: fn(&Figures) -> Option<f64>| median(all.iter().filter_map(figure));
        Figures {
            p50_ms: median_of(|figures| figures.p50_ms),
            p99_ms: median_of(|figures| figures.p99_ms),
            server_cpu_us: median_of(|figures| figures.server_cpu_us),
            load_cpu_us: median_of(|figures| figures.load_cpu_us),
        }
    }
}

/// The result of one side in one round.
#[derive(Clone, Debug)]
pub struct Sample {
    metric: Metric,
    value: f64,
    figures: Figures,
    note: String,
    /// The name of the system that Roost is compared with, unless that is plain etcd.
    peer: Option<String>,
    /// Whether every node purged its Raft log during the run, or `None` if that was not tracked.
    purged: Option<bool>,
}

impl Sample {
    pub fn new(metric: Metric, value: f64) -> Self {
        Sample { metric, value, figures: Figures::default(), note: String::new(), peer: None, purged: None }
    }

    /// Returns the throughput of a run, together with its latency and CPU figures.
    pub fn throughput(metric: Metric, stats: &LoadStats) -> Self {
        Sample { figures: Figures::from_stats(stats), purged: stats.purged, ..Sample::new(metric, stats.per_second()) }
    }

    /// Returns the servers' CPU time per call as a row with its own target. `base` is the run's throughput metric.
    pub fn cpu(workload: &'static str, base: Metric, stats: &LoadStats) -> Self {
        let metric = Metric { workload, unit: "us", goal: Goal::RatioAtMost(0.5), ..base };
        Sample::new(metric, stats.cpu_us_per_call())
    }

    /// Adds the servers' CPU time per operation, in microseconds.
    pub fn with_cpu(mut self, cpu_us: f64) -> Self {
        self.figures.server_cpu_us = Some(cpu_us);
        self
    }

    /// Adds the load generator's CPU time per operation, in microseconds.
    pub fn with_load_cpu(mut self, cpu_us: f64) -> Self {
        self.figures.load_cpu_us = Some(cpu_us);
        self
    }

    pub fn with_purged(mut self, purged: Option<bool>) -> Self {
        self.purged = purged;
        self
    }

    pub fn with_peer(mut self, peer: &str) -> Self {
        self.peer = Some(peer.to_owned());
        self
    }

    pub fn with_note(mut self, note: &str) -> Self {
        self.note = note.to_owned();
        self
    }
}

impl fmt::Display for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Metric { workload, clients, unit, .. } = self.metric;
        write!(f, "{workload}, {clients} clients: {} {unit}", format_number(self.value))?;
        let Figures { p50_ms, p99_ms, server_cpu_us, load_cpu_us } = self.figures;
        for (figure, label) in [
            (p50_ms, "ms p50"),
            (p99_ms, "ms p99"),
            (server_cpu_us, "us of the servers' CPU each"),
            (load_cpu_us, "us of the load's"),
        ] {
            if let Some(figure) = figure {
                write!(f, ", {} {label}", format_number(figure))?;
            }
        }
        if !self.note.is_empty() {
            write!(f, " ({})", self.note)?;
        }
        if self.purged == Some(false) {
            write!(f, "; NOT PURGED during the measurement")?;
        }
        Ok(())
    }
}

/// All rounds of one metric.
struct Row {
    metric: Metric,
    rounds: BTreeMap<usize, BTreeMap<Side, Sample>>,
}

#[derive(Default)]
pub struct Report {
    /// The name and version of the system that Roost is compared with.
    peer: String,
    /// The number of rounds that each row should have.
    rounds: usize,
    rows: Vec<Row>,
    /// The machine's own performance limits, with one sample per measurement.
    baselines: Vec<(Metric, Vec<Sample>)>,
}

/// A row of the JSON report.
#[derive(Debug, Default, Serialize)]
pub struct Entry {
    pub workload: &'static str,
    pub clients: u64,
    pub unit: &'static str,
    /// Medians of the rounds. `ratio` is the median of the rounds' ratios, ours to theirs.
    pub ours: Option<f64>,
    pub theirs: Option<f64>,
    pub ratio: Option<f64>,
    /// The program and version behind `theirs`.
    pub peer: Option<String>,
    /// The value of a machine baseline, which belongs to neither side.
    pub machine: Option<f64>,
    pub target: String,
    pub met: Option<bool>,
    pub ours_figures: Figures,
    pub theirs_figures: Figures,
    pub rounds: Vec<Round>,
}

#[derive(Debug, Serialize)]
pub struct Round {
    ours: Option<f64>,
    theirs: Option<f64>,
    ratio: Option<f64>,
    ours_figures: Figures,
    theirs_figures: Figures,
    ours_note: String,
    theirs_note: String,
    /// Whether every Roost node purged its Raft log during the run, or `None` if that was not tracked.
    purged: Option<bool>,
}

impl Round {
    fn notes(&self) -> String {
        if self.theirs_note.is_empty() || self.theirs_note == self.ours_note {
            return self.ours_note.clone();
        }
        format!("{} (peer: {})", self.ours_note, self.theirs_note)
    }
}

const HEADER: [&str; 12] =
    ["WORKLOAD", "CLIENTS", "ROUND", "ROOST", "PEER", "RATIO", "p50 ms", "p99 ms", "CPU us", "LOAD us", "TARGET", ""];
const LEGEND: &str = "\n\np50, p99, CPU, LOAD: Roost's/the peer's. CPU: of all its servers for each operation; LOAD: \
                      of the load's own process, which shares the cores with them.";

impl Report {
    pub fn new(peer: String, rounds: usize) -> Self {
        Report { peer, rounds, ..Report::default() }
    }

    pub fn add(&mut self, round: usize, side: Side, samples: Vec<Sample>) {
        for sample in samples {
            let index = self.rows.iter().position(|row| row.metric == sample.metric).unwrap_or_else(|| {
                self.rows.push(Row { metric: sample.metric, rounds: BTreeMap::new() });
                self.rows.len() - 1
            });
            self.rows[index].rounds.entry(round).or_default().insert(side, sample);
        }
    }

    /// Adds measurements of the machine's own performance limits.
    pub fn add_baselines(&mut self, samples: Vec<Sample>) {
        for sample in samples {
            match self.baselines.iter_mut().find(|(metric, _)| *metric == sample.metric) {
                Some((_, existing)) => existing.push(sample),
                None => self.baselines.push((sample.metric, vec![sample])),
            }
        }
    }

    /// Formats the report as a human-readable table.
    pub fn table(&self) -> String {
        let mut table = Table::new();
        table.load_style(presets::NOTHING);
        table.set_header(HEADER);
        let mut baselines = String::new();
        for entry in self.entries() {
            if let Some(value) = entry.machine {
                let Entry { workload, clients, unit, .. } = entry;
                baselines += &format!("{workload}, {clients} clients: {} {unit}\n", format_number(value));
                continue;
            }
            let name = format!("{} [{}]{}", entry.workload, entry.unit, self.footnote_mark(entry.peer.as_deref()));
            // A single round equals its median.
            if entry.rounds.len() > 1 {
                for (index, round) in entry.rounds.iter().enumerate() {
                    let Round { ours, theirs, ratio, ours_figures, theirs_figures, .. } = round;
                    let labels = [name.clone(), entry.clients.to_string(), (index + 1).to_string()];
                    let values = [*ours, *theirs, *ratio].map(format_optional);
                    let figures = format_pairs(ours_figures, theirs_figures);
                    table.add_row(labels.into_iter().chain(values).chain(figures).chain([round.notes()]));
                }
            }
            let labels = [name, entry.clients.to_string(), "median".to_owned()];
            let values = [entry.ours, entry.theirs, entry.ratio].map(format_optional);
            let figures = format_pairs(&entry.ours_figures, &entry.theirs_figures);
            let met = entry.met.map_or("", |met| if met { "met" } else { "MISSED" }).to_owned();
            let notes = if let [only] = &entry.rounds[..] { only.notes() } else { String::new() };
            table.add_row(labels.into_iter().chain(values).chain(figures).chain([entry.target.clone(), met, notes]));
        }
        for column in 1..=9 {
            if let Some(column) = table.column_mut(column) {
                column.set_cell_alignment(CellAlignment::Right);
            }
        }
        format!("{baselines}{table}{LEGEND}{}{}", self.peer_footnotes(), self.raft_log_footnote())
    }

    fn peer_footnotes(&self) -> String {
        let peers: BTreeSet<String> = self.entries().into_iter().filter_map(|entry| entry.peer).collect();
        peers.iter().map(|peer| format!("\nCompared{} with {peer}.", self.footnote_mark(Some(peer)))).collect()
    }

    /// Returns the asterisk for rows whose peer is not plain etcd.
    fn footnote_mark(&self, peer: Option<&str>) -> &'static str {
        if peer.is_some_and(|peer| peer != self.peer) { " *" } else { "" }
    }

    /// States that write workloads start with a full Raft log, and lists the rounds in which no purge happened.
    fn raft_log_footnote(&self) -> String {
        let mut checks = Vec::new();
        for row in &self.rows {
            for (round, sides) in &row.rounds {
                let purged = sides.get(&Side::Roost).and_then(|sample| sample.purged);
                checks.extend(purged.map(|purged| (row.metric, round, purged)));
            }
        }
        if checks.is_empty() {
            return String::new();
        }
        let mut text = format!("\n\nRoost's writes begin with a full log, which keeps {}.", full_log::RETENTION_NOTE);
        for (Metric { workload, clients, .. }, round, _) in checks.into_iter().filter(|(_, _, purged)| !purged) {
            text += &format!("\nNOT PURGED during the measurement: {workload}, {clients} clients, round {round}");
        }
        text
    }

    pub fn json(&self) -> Result<String> {
        Ok(serde_json::to_string_pretty(&self.entries())? + "\n")
    }

    pub fn entries(&self) -> Vec<Entry> {
        let baseline = |(metric, samples): &(Metric, Vec<Sample>)| Entry {
            workload: metric.workload,
            clients: metric.clients,
            unit: metric.unit,
            machine: median(samples.iter().map(|sample| sample.value)),
            ..Entry::default()
        };
        self.baselines
            .iter()
            .map(baseline)
            .chain(self.rows.iter().map(|row| row.entry(&self.peer, self.rounds)))
            .collect()
    }
}

impl Row {
    fn entry(&self, peer: &str, expected_rounds: usize) -> Entry {
        let round = |sides: &BTreeMap<Side, Sample>| {
            let value = |side| sides.get(&side).map(|sample| sample.value);
            let note = |side| sides.get(&side).map(|sample| sample.note.clone()).unwrap_or_default();
            let figures = |side| sides.get(&side).map(|sample| sample.figures).unwrap_or_default();
            let ours = value(Side::Roost);
            let theirs = value(Side::Etcd);
            Round {
                ours,
                theirs,
                ratio: ours.zip(theirs).map(|(ours, theirs)| ours / theirs).filter(|ratio| !ratio.is_nan()),
                ours_figures: figures(Side::Roost),
                theirs_figures: figures(Side::Etcd),
                ours_note: note(Side::Roost),
                theirs_note: note(Side::Etcd),
                purged: sides.get(&Side::Roost).and_then(|sample| sample.purged),
            }
        };
        let rounds: Vec<Round> = self.rounds.values().map(round).collect();
        let ours = median(rounds.iter().filter_map(|round| round.ours));
        let row_peer = self.rounds.values().find_map(|sides| sides.get(&Side::Etcd)?.peer.as_deref());
        let theirs = median(rounds.iter().filter_map(|round| round.theirs));
        let ratio = median(rounds.iter().filter_map(|round| round.ratio));
        let figures = |select: fn(&Round) -> Figures| Figures::medians(&rounds.iter().map(select).collect::<Vec<_>>());
        // A round in which Roost failed has no value, and must not count as meeting the target.
        let is_complete = rounds.iter().filter(|round| round.ours.is_some()).count() >= expected_rounds;
        Entry {
            workload: self.metric.workload,
            clients: self.metric.clients,
            unit: self.metric.unit,
            ours,
            theirs,
            ratio,
            peer: theirs.map(|_| row_peer.unwrap_or(peer).to_owned()),
            machine: None,
            target: self.metric.goal.to_string(),
            met: self.metric.goal.is_met(ours, ratio, &rounds).map(|met| met && is_complete),
            ours_figures: figures(|round| round.ours_figures),
            theirs_figures: figures(|round| round.theirs_figures),
            rounds,
        }
    }
}

impl Goal {
    /// Returns `None` if there is no target, or no value to compare with it.
    fn is_met(self, ours: Option<f64>, ratio: Option<f64>, rounds: &[Round]) -> Option<bool> {
        match self {
            Goal::None => None,
            Goal::RatioAtLeast(min) => ratio.map(|ratio| ratio >= min),
            Goal::RatioAtMost(max) => ratio.map(|ratio| ratio <= max),
            Goal::OursAtLeast(min) => ours.map(|ours| ours >= min),
            Goal::OursAtMost(max) => ours.map(|ours| ours <= max),
            Goal::AlwaysZero => ours.map(|_| rounds.iter().filter_map(|round| round.ours).all(|ours| ours == 0.0)),
        }
    }
}

fn median(values: impl Iterator<Item = f64>) -> Option<f64> {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    let upper = values.get(values.len() / 2)?;
    Some(upper.midpoint(values[(values.len() - 1) / 2]))
}

#[cfg(test)]
mod tests;
