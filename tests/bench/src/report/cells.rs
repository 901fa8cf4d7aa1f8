//! Formats numbers for the cells of the report table.

use super::Figures;

/// Formats a number with three significant digits.
pub fn format_number(value: f64) -> String {
    match value.abs() {
        100.0.. => format!("{value:.0}"),
        10.0.. => format!("{value:.1}"),
        1.0.. => format!("{value:.2}"),
        _ => format!("{value:.3}"),
    }
}

pub fn format_optional(value: Option<f64>) -> String {
    value.map(format_number).unwrap_or_default()
}

/// Returns a cell for each figure, with our value and theirs.
pub fn format_pairs(ours: &Figures, theirs: &Figures) -> [String; 4] {
    let cell = |figure: fn(&Figures) -> Option<f64>| match (figure(ours), figure(theirs)) {
        (None, None) => String::new(),
        (ours, theirs) => format!("{}/{}", format_optional(ours), format_optional(theirs)),
    };
    [
        cell(|figures| figures.p50_ms),
        cell(|figures| figures.p99_ms),
        cell(|figures| figures.server_cpu_us),
        cell(|figures| figures.load_cpu_us),
    ]
}
