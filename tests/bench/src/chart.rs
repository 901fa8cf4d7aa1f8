//! Plots throughput and latency against the client count as SVG. Each workload that was measured with several client
//! counts gets a row of two panels.

use std::fmt::Write;

use crate::report::Entry;

const PANEL_WIDTH: f64 = 420.0;
const PANEL_HEIGHT: f64 = 220.0;
/// The margins around a panel, which hold the axis labels.
const LEFT: f64 = 80.0;
const TOP: f64 = 40.0;
const BOTTOM: f64 = 40.0;
const RIGHT: f64 = 20.0;
const LEGEND_HEIGHT: f64 = 30.0;
const ROOST_COLOR: &str = "#c2410c";
const PEER_COLOR: &str = "#1d4ed8";
/// Number of grid intervals on the y-axis.
const GRID_STEPS: usize = 4;

/// One line in a panel.
struct Series {
    name: &'static str,
    color: &'static str,
    dashed: bool,
    /// (clients, value)
    points: Vec<(u64, f64)>,
}

/// Returns `None` if no workload was measured with several client counts. Omits rows that were compared with a
/// different peer.
pub fn render_svg(entries: &[Entry], peer: &str) -> Option<String> {
    let mut names: Vec<&str> = Vec::new();
    let has_same_peer = |entry: &&Entry| entry.peer.as_deref().is_none_or(|name| name == peer);
    for entry in entries.iter().filter(has_same_peer).filter(|entry| entry.ours_figures.p50_ms.is_some()) {
        let is_plottable =
            entries.iter().any(|other| other.workload == entry.workload && other.clients != entry.clients);
        if is_plottable && !names.contains(&entry.workload) {
            names.push(entry.workload);
        }
    }
    if names.is_empty() {
        return None;
    }
    let width = 2.0 * (LEFT + PANEL_WIDTH + RIGHT);
    let row_height = TOP + PANEL_HEIGHT + BOTTOM;
    let height = LEGEND_HEIGHT + row_height * names.len() as f64;
    let mut out = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {height}\" font-family=\"sans-serif\" \
         font-size=\"12\">\n<rect width=\"{width}\" height=\"{height}\" fill=\"white\"/>\n"
    );
    for (index, (name, color)) in [("Roost", ROOST_COLOR), (peer, PEER_COLOR)].into_iter().enumerate() {
        let x = LEFT + 90.0 * index as f64;
        out += &format!("<rect x=\"{x}\" y=\"12\" width=\"14\" height=\"4\" fill=\"{color}\"/>");
        out += &format!("<text x=\"{}\" y=\"18\">{name}</text>\n", x + 20.0);
    }
    for (index, name) in names.iter().enumerate() {
        let rows: Vec<&Entry> = entries.iter().filter(|entry| entry.workload == *name).collect();
        let unit = rows.first().map_or("", |entry| entry.unit);
        let y = LEGEND_HEIGHT + row_height * index as f64 + TOP;
        draw_panel(&mut out, LEFT, y, &format!("{name} [{unit}]"), &throughputs(&rows));
        let title = format!("{name}: latency [ms], p50 and p99 (dashed)");
        draw_panel(&mut out, 2.0 * LEFT + PANEL_WIDTH + RIGHT, y, &title, &latencies(&rows));
    }
    Some(out + "</svg>\n")
}

fn throughputs(entries: &[&Entry]) -> Vec<Series> {
    let points = |value: fn(&Entry) -> Option<f64>| points(entries, value);
    vec![
        Series { name: "Roost", color: ROOST_COLOR, dashed: false, points: points(|entry| entry.ours) },
        Series { name: "etcd", color: PEER_COLOR, dashed: false, points: points(|entry| entry.theirs) },
    ]
}

fn latencies(entries: &[&Entry]) -> Vec<Series> {
    let line = |name, color, dashed, value: fn(&Entry) -> Option<f64>| Series {
        name,
        color,
        dashed,
        points: points(entries, value),
    };
    vec![
        line("Roost p50", ROOST_COLOR, false, |entry| entry.ours_figures.p50_ms),
        line("Roost p99", ROOST_COLOR, true, |entry| entry.ours_figures.p99_ms),
        line("etcd p50", PEER_COLOR, false, |entry| entry.theirs_figures.p50_ms),
        line("etcd p99", PEER_COLOR, true, |entry| entry.theirs_figures.p99_ms),
    ]
}

fn points(entries: &[&Entry], value: fn(&Entry) -> Option<f64>) -> Vec<(u64, f64)> {
    let mut points: Vec<_> = entries.iter().filter_map(|entry| Some((entry.clients, value(entry)?))).collect();
    // Several workloads may contribute to one line.
    points.sort_by_key(|(clients, _)| *clients);
    points
}

/// Client counts are spaced evenly rather than to scale, because 1, 64 and 256 would be too close to read.
fn draw_panel(out: &mut String, left: f64, top: f64, title: &str, lines: &[Series]) {
    let mut clients: Vec<u64> = lines.iter().flat_map(|line| &line.points).map(|(clients, _)| *clients).collect();
    clients.sort_unstable();
    clients.dedup();
    let largest = lines.iter().flat_map(|line| &line.points).map(|(_, value)| *value).fold(0.0, f64::max);
    let scale = round_up(largest / GRID_STEPS as f64) * GRID_STEPS as f64;
    let x = |client_count: u64| {
        let pos = clients.iter().position(|count| *count == client_count).unwrap_or(0) as f64;
        left + PANEL_WIDTH * (pos + 0.5) / clients.len().max(1) as f64
    };
    let y = |value: f64| top + PANEL_HEIGHT * (1.0 - value / scale);
    *out += &format!("<text x=\"{left}\" y=\"{}\" font-weight=\"bold\">{title}</text>\n", top - 12.0);
    for step in 0..=GRID_STEPS {
        let value = scale * step as f64 / GRID_STEPS as f64;
        let pos = y(value);
        let right = left + PANEL_WIDTH;
        *out += &format!("<path d=\"M{left} {pos:.1}H{right}\" stroke=\"#d4d4d4\"/>");
        *out += &format!("<text x=\"{}\" y=\"{:.1}\" text-anchor=\"end\">{value}</text>\n", left - 8.0, pos + 4.0);
    }
    for count in &clients {
        let label = if *count == 1 { "1 client".to_owned() } else { format!("{count} clients") };
        let bottom = top + PANEL_HEIGHT + 18.0;
        *out += &format!("<text x=\"{:.1}\" y=\"{bottom}\" text-anchor=\"middle\">{label}</text>\n", x(*count));
    }
    for Series { name, color, dashed, points } in lines.iter().filter(|line| !line.points.is_empty()) {
        let dash = if *dashed { " stroke-dasharray=\"5 4\"" } else { "" };
        let mut path = String::new();
        for (index, (clients, value)) in points.iter().enumerate() {
            let step = if index == 0 { 'M' } else { 'L' };
            let _ = write!(path, "{step}{:.1} {:.1}", x(*clients), y(*value));
            let cx = x(*clients);
            let cy = y(*value);
            *out += &format!("<circle cx=\"{cx:.1}\" cy=\"{cy:.1}\" r=\"3\" fill=\"{color}\">");
            *out += &format!("<title>{name}, {clients} clients: {value:.2}</title></circle>\n");
        }
        *out += &format!("<path d=\"{path}\" fill=\"none\" stroke=\"{color}\" stroke-width=\"2\"{dash}/>\n");
    }
}

/// Rounds up to 1, 2, 2.5, 5 or 10 times a power of ten.
fn round_up(value: f64) -> f64 {
    if value <= 0.0 {
        return 1.0;
    }
    let power = 10f64.powf(value.log10().floor());
    let step = [1.0, 2.0, 2.5, 5.0].into_iter().find(|step| *step * power >= value).unwrap_or(10.0);
    step * power
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Figures;

    fn entry(workload: &'static str, clients: u64, ours: f64) -> Entry {
        let figures = Figures { p50_ms: Some(1.0), p99_ms: Some(2.0), ..Figures::default() };
        Entry { workload, clients, unit: "/s", ours: Some(ours), ours_figures: figures, ..Entry::default() }
    }

    #[test]
    fn a_workload_with_several_numbers_of_clients_is_drawn() {
        let picture =
            render_svg(&[entry("puts", 1, 10.0), entry("puts", 256, 90.0), entry("once", 4, 1.0)], "etcd 3.7.1")
                .unwrap();
        assert!(picture.contains(">etcd 3.7.1<"));
        assert!(picture.contains("puts [/s]") && !picture.contains("once"));
        assert!(picture.contains("Roost, 256 clients: 90.00"));
        assert_eq!(picture.matches("<svg").count(), picture.matches("</svg>").count());
        assert!(render_svg(&[entry("once", 4, 1.0)], "etcd").is_none());
    }

    #[test]
    fn a_scale_ends_with_a_round_number_above_all_values() {
        for (value, rounded) in [(0.0, 1.0), (1.0, 1.0), (1.1, 2.0), (21.0, 25.0), (260.0, 500.0), (0.07, 0.1)] {
            assert!((round_up(value) - rounded).abs() < 1e-9, "{value}");
        }
    }
}
