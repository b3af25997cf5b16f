// SPDX-License-Identifier: Apache-2.0
//! W3C Trace Context: the `traceparent` header, which ties a request to its caller's trace.

/// The position of a span in a trace. It is displayed as the value of a `traceparent` header.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
#[display("00-{trace_id:032x}-{span_id:016x}-{:02x}", u8::from(self.is_sampled))]
pub struct TraceContext {
    /// The trace; never zero.
    pub trace_id: u128,
    /// The span; never zero.
    pub span_id: u64,
    /// Whether the span is recorded.
    pub is_sampled: bool,
}

/// The span of a request that is being traced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RequestTrace {
    /// The request's own span.
    pub context: TraceContext,
    /// The caller's span, if it sent one.
    pub parent_id: Option<u64>,
}

impl TraceContext {
    /// The name of the header.
    pub const HEADER: &str = "traceparent";

    /// Parses a header value. Returns `None` if it is malformed, in which case the standard
    /// requires that it be ignored.
    pub fn parse(value: &[u8]) -> Option<Self> {
        let mut fields = value.trim_ascii().split(|&byte| byte == b'-');
        let mut field = |digits| hexadecimal(fields.next().filter(|it| it.len() == digits)?);
        let version = field(2)?;
        let trace_id = field(32)?;
        let span_id = field(16)?;
        let flags = field(2)?;
        // Later versions may append fields.
        let has_valid_end = version != 0 || fields.next().is_none();
        let span_id = u64::try_from(span_id).ok()?;
        (version != 0xff && has_valid_end && trace_id != 0 && span_id != 0).then_some(Self {
            trace_id,
            span_id,
            is_sampled: flags & 1 == 1,
        })
    }
}

/// Parses up to 32 lowercase hexadecimal digits.
fn hexadecimal(digits: &[u8]) -> Option<u128> {
    digits.iter().try_fold(0, |value: u128, &digit| {
        let digit = char::from(digit).to_digit(16).filter(|_| !digit.is_ascii_uppercase())?;
        Some(value << 4 | u128::from(digit))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALID: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    fn parse(text: &str) -> Option<TraceContext> {
        TraceContext::parse(text.as_bytes())
    }

    #[test]
    fn valid_header_round_trips() {
        let context = parse(VALID).unwrap();
        assert_eq!((context.span_id, context.is_sampled), (0x00f0_67aa_0ba9_02b7, true));
        assert_eq!(context.to_string(), VALID);
        assert!(!parse(&VALID.replace("-01", "-02")).unwrap().is_sampled);
        assert_eq!(parse(&format!("01{}-more", &VALID[2..])), Some(context));
    }

    #[test]
    fn malformed_header_is_ignored() {
        for text in [
            String::new(),
            VALID.to_uppercase(),
            format!("{VALID}-more"),
            format!("ff{}", &VALID[2..]),
            VALID[..VALID.len() - 1].to_owned(),
            VALID.replace("4b", "+b"),
            VALID.replace("4b", "é"),
            VALID.replace("00f067aa0ba902b7", &"0".repeat(16)),
            VALID.replace("4bf92f3577b34da6a3ce929d0e0e4736", &"0".repeat(32)),
        ] {
            assert_eq!(parse(&text), None, "{text}");
        }
    }
}
