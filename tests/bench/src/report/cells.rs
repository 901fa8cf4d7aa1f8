//! Figures as the cells of the table show them.

use super::Figures;

/// Formats a number with three significant digits.
pub fn number(value: f64) -> String {
    match value.abs() {
        100.0.. => format!("{value:.0}"),
        10.0.. => format!("{value:.1}"),
        1.0.. => format!("{value:.2}"),
        _ => format!("{value:.3}"),
    }
}

pub fn shown(value: Option<f64>) -> String {
    value.map(number).unwrap_or_default()
}

/// Returns a cell for each figure, with our value and theirs.
pub fn both(ours: &Figures, theirs: &Figures) -> [String; 4] {
    let cell = |figure: fn(&Figures) -> Option<f64>| match (figure(ours), figure(theirs)) {
        (None, None) => String::new(),
        (ours, theirs) => format!("{}/{}", shown(ours), shown(theirs)),
    };
    [
        cell(|figures| figures.p50_ms),
        cell(|figures| figures.p99_ms),
        cell(|figures| figures.server_cpu_us),
        cell(|figures| figures.load_cpu_us),
    ]
}
