//! Parses and formats the W3C Trace Context header `traceparent`, which Milvus' processes send with each call.

use std::fmt;

use http::{HeaderName, HeaderValue};

pub const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");

/// The length of the header in version 00. Later versions may append fields.
const HEADER_BYTES: usize = 55;
const SAMPLED_FLAG: u128 = 1;

/// The id of a trace, which is never 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceId(u128);

impl TraceId {
    pub fn random() -> Self {
        TraceId(rand::random::<u128>().max(1))
    }

    /// Reads 32 hexadecimal digits in lower case.
    pub fn parse(text: &[u8]) -> Option<Self> {
        Some(TraceId(parse_hex(text, 32).filter(|id| *id != 0)?))
    }

    pub fn to_bytes(self) -> [u8; 16] {
        self.0.to_be_bytes()
    }
}

impl fmt::Display for TraceId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:032x}", self.0)
    }
}

/// Identifies a span within a trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceContext {
    pub trace: TraceId,
    pub span: u64,
    pub is_sampled: bool,
}

impl TraceContext {
    /// Returns `None` for a malformed header.
    pub fn parse(header: &[u8]) -> Option<Self> {
        let (base, extra) = header.split_at_checked(HEADER_BYTES)?;
        let mut fields = base.split(|byte| *byte == b'-');
        let version = parse_hex(fields.next()?, 2).filter(|version| *version != 0xff)?;
        let trace = TraceId::parse(fields.next()?)?;
        let span = u64::try_from(parse_hex(fields.next()?, 16)?).ok().filter(|span| *span != 0)?;
        let flags = parse_hex(fields.next()?, 2)?;
        let is_valid = extra.is_empty() || version > 0 && extra.starts_with(b"-");
        is_valid.then_some(TraceContext { trace, span, is_sampled: flags & SAMPLED_FLAG != 0 })
    }

    pub fn to_header(&self) -> Option<HeaderValue> {
        let TraceContext { trace, span, is_sampled } = self;
        format!("00-{trace}-{span:016x}-{:02x}", u8::from(*is_sampled)).try_into().ok()
    }
}

fn parse_hex(text: &[u8], digits: usize) -> Option<u128> {
    let append = |number: u128, digit: &u8| match digit {
        b'0'..=b'9' => Some(number << 4 | u128::from(digit - b'0')),
        b'a'..=b'f' => Some(number << 4 | u128::from(digit - b'a' + 10)),
        _ => None,
    };
    if text.len() == digits { text.iter().try_fold(0, append) } else { None }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const VALID: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    fn parse(header: &str) -> Option<TraceContext> {
        TraceContext::parse(header.as_bytes())
    }

    #[test]
    fn later_versions_and_flags_are_read_and_malformed_headers_are_not() {
        let context = parse(VALID).unwrap();
        assert_eq!(context.trace.to_string(), "0af7651916cd43dd8448eb211c80319c");
        assert_eq!((context.span, context.is_sampled), (0xb7ad_6b71_6920_3331, true));
        assert_eq!(parse(&format!("07{}-more", &VALID[2..])), Some(context));
        assert_eq!(parse(&VALID.replace("-01", "-03")), Some(context));
        assert!(!parse(&VALID.replace("-01", "-02")).unwrap().is_sampled);
        for wrong in [
            String::new(),
            VALID[..54].to_owned(),
            VALID.to_uppercase(),
            VALID.replace('-', "_"),
            VALID.replace("0af7651916cd43dd8448eb211c80319c", &"0".repeat(32)),
            VALID.replace("b7ad6b7169203331", &"0".repeat(16)),
            VALID.replace("-b7", "-+7"),
            format!("ff{}", &VALID[2..]),
            format!("{VALID}-more"),
            format!("07{}0", &VALID[2..]),
        ] {
            assert_eq!(parse(&wrong), None, "{wrong}");
        }
    }

    proptest! {
        #[test]
        fn a_context_survives_its_header(trace in 1..u128::MAX, span in 1..u64::MAX, is_sampled: bool) {
            let context = TraceContext { trace: TraceId(trace), span, is_sampled };
            prop_assert_eq!(TraceContext::parse(context.to_header().unwrap().as_bytes()), Some(context));
        }

        #[test]
        fn only_a_digit_can_replace_a_digit(at in 0..HEADER_BYTES, byte: u8) {
            let mut header = VALID.as_bytes().to_vec();
            let old = std::mem::replace(&mut header[at], byte);
            let fits = byte == old || old != b'-' && b"0123456789abcdef".contains(&byte);
            prop_assert_eq!(TraceContext::parse(&header).is_some(), fits);
        }
    }
}
