//! `log.level`: tracing directives, with Milvus' words for levels. For tracing, any other word is the name of a module,
//! and a list without a level logs only its modules. So a misspelt level would silence the log.

use tracing::level_filters::LevelFilter;

use super::{Log, Problem};

/// Turns the text into tracing directives, and returns a warning for each word that is no level.
pub(super) fn clean(text: &mut String) -> Vec<Problem> {
    let mut directives = Vec::new();
    let mut warnings = Vec::new();
    let mut has_level = false;
    for directive in text.split(',').map(str::trim).filter(|directive| !directive.is_empty()) {
        if let Some(level) = level(directive) {
            has_level = true;
            directives.push(level);
        } else if let Some((target, word)) = directive.rsplit_once('=') {
            directives.push(level(word).map_or_else(|| directive.to_owned(), |level| format!("{target}={level}")));
        } else {
            warnings.extend(unknown(directive));
            directives.push(directive.to_owned());
        }
    }
    if directives.is_empty() || !has_level && !warnings.is_empty() {
        directives.insert(0, Log::default().level);
    }
    *text = directives.join(",");
    warnings
}

fn level(word: &str) -> Option<String> {
    let word = word.trim().to_ascii_lowercase();
    match word.as_str() {
        "" => None,
        "warning" => Some("warn".to_owned()),
        "dpanic" | "panic" | "fatal" => Some("error".to_owned()),
        _ => word.parse::<LevelFilter>().is_ok().then_some(word),
    }
}

fn unknown(word: &str) -> Option<Problem> {
    let is_target = word.starts_with("roost") || word.contains("::") || word.contains('[');
    let reason = format!("`{word}` is not a level (error, warn, info, debug, trace), so it counts as a module's name");
    (!is_target).then(|| Problem { key: "log.level".to_owned(), reason })
}
