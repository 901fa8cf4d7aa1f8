//! Maps Milvus' tracing keys. Milvus starts without tracing if they are unusable, so Roost does not fail either.

use super::convert::parse_f64;
use super::{Format, KeyLookup, KeySpec};
use crate::trace;

pub(super) const KEYS: &[KeySpec] = &[
    KeySpec::mapped("trace.exporter", "noop", "trace.endpoint", Format::Custom(endpoint)),
    KeySpec::mapped("trace.otlp.endpoint", "", "trace.endpoint", Format::Custom(endpoint)),
    KeySpec::mapped("trace.otlp.method", "", "trace.protocol", Format::Custom(protocol)),
    KeySpec::as_is("trace.otlp.secure", "true", "trace.tls"),
    KeySpec::mapped("trace.otlp.headers", "", "trace.headers", Format::Custom(headers)),
    KeySpec::mapped("trace.sampleFraction", "0", "trace.sample_fraction", Format::Custom(fraction)),
    KeySpec::unused("trace.jaeger.url", "", "Roost exports traces only by OTLP, which Jaeger accepts too"),
];

type SettingResult = Result<Option<String>, String>;

fn endpoint(_: &str, lookup: &KeyLookup<'_>) -> SettingResult {
    let exporter = lookup("trace.exporter");
    let endpoint = lookup("trace.otlp.endpoint");
    let is_usable =
        protocol(&lookup("trace.otlp.method"), lookup)?.is_some() && trace::parse_endpoint(&endpoint).is_some();
    Ok(Some(if exporter == "otlp" && is_usable { endpoint } else { String::new() }))
}

fn protocol(value: &str, _: &KeyLookup<'_>) -> SettingResult {
    Ok(match value {
        "" | "grpc" => Some("grpc".to_owned()),
        "http" => Some("http".to_owned()),
        _ => None,
    })
}

fn headers(value: &str, _: &KeyLookup<'_>) -> SettingResult {
    Ok(trace::parse_headers(value).map(|_| value.to_owned()))
}

fn fraction(value: &str, _: &KeyLookup<'_>) -> SettingResult {
    Ok(Some(parse_f64(value).unwrap_or(0.0).clamp(0.0, 1.0).to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_milvus_would_export_by_otlp_turns_the_export_on() {
        for (exporter, method, address, expected) in [
            ("otlp", "", "a:4317", "a:4317"),
            ("otlp", "http", "a", "a"),
            ("noop", "", "a:4317", ""),
            ("jaeger", "", "a:4317", ""),
            ("otlp", "udp", "a:4317", ""),
            ("otlp", "", "http://a:4317", ""),
        ] {
            let lookup = |name: &str| match name {
                "trace.exporter" => exporter.to_owned(),
                "trace.otlp.method" => method.to_owned(),
                _ => address.to_owned(),
            };
            assert_eq!(endpoint("", &lookup), Ok(Some(expected.to_owned())), "{exporter} {method} {address}");
        }
    }
}
