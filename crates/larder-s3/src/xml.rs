// SPDX-License-Identifier: Apache-2.0
//! Writes the small XML documents S3 answers with.
//!
//! Keys may hold characters that XML 1.0 can't carry. S3 writes them as numeric references all
//! the same (a client that expects such keys asks for `encoding-type=url`), and so does this.

use std::fmt::Write;

/// The name space of S3's documents.
const NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";

/// A document under construction.
pub(crate) struct Document(String);

impl Document {
    /// Text in the element that is open.
    pub(crate) fn content(&mut self, text: &str) {
        escape(&mut self.0, text);
    }

    /// Begins a document in S3's name space.
    pub(crate) fn new(root: &str) -> Self {
        let mut text = String::with_capacity(1024);
        text.push_str("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n");
        let _ = write!(text, "<{root} xmlns=\"{NAMESPACE}\">");
        Self(text)
    }

    /// Begins an element without a name space, which may become a part of another document.
    pub(crate) fn bare(root: &str) -> Self {
        Self(format!("<{root}>"))
    }

    /// Begins an error document, which has no name space.
    pub(crate) fn error() -> Self {
        Self("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<Error>".into())
    }

    pub(crate) fn open(&mut self, name: &str) {
        let _ = write!(self.0, "<{name}>");
    }

    pub(crate) fn close(&mut self, name: &str) {
        let _ = write!(self.0, "</{name}>");
    }

    /// An element that holds text.
    pub(crate) fn text(&mut self, name: &str, text: &str) {
        self.open(name);
        escape(&mut self.0, text);
        self.close(name);
    }

    /// An element that holds a number or a truth value.
    pub(crate) fn value(&mut self, name: &str, value: impl std::fmt::Display) {
        let _ = write!(self.0, "<{name}>{value}</{name}>");
    }

    /// The whole document.
    pub(crate) fn finish(mut self, root: &str) -> String {
        self.close(root);
        self.0
    }
}

fn escape(out: &mut String, text: &str) {
    for c in text.chars() {
        match c {
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '"' => out.push_str("&quot;"),
            // A parser turns a bare carriage return into a newline, which is another key.
            '\0'..='\u{1f}' | '\u{7f}' | '\u{fffe}' | '\u{ffff}' => {
                let _ = write!(out, "&#x{:x};", u32::from(c));
            }
            _ => out.push(c),
        }
    }
}

/// Text taken out of an element of a document that was written by a machine, with its references
/// resolved.
pub(crate) fn element(document: &str, name: &str) -> Option<String> {
    let (open, close) = (format!("<{name}>"), format!("</{name}>"));
    let (_, rest) = document.split_once(&open)?;
    let (text, _) = rest.split_once(&close)?;
    Some(resolved(text))
}

fn resolved(text: &str) -> String {
    let (mut resolved, mut rest) = (String::with_capacity(text.len()), text);
    while let Some((before, behind)) = rest.split_once('&') {
        resolved.push_str(before);
        let known = behind.split_once(';').and_then(|(name, after)| Some((meant(name)?, after)));
        let (c, after) = known.unwrap_or(('&', behind));
        resolved.push(c);
        rest = after;
    }
    resolved.push_str(rest);
    resolved
}

/// What a reference stands for.
fn meant(name: &str) -> Option<char> {
    Some(match name {
        "lt" => '<',
        "gt" => '>',
        "quot" => '"',
        "apos" => '\'',
        "amp" => '&',
        _ => {
            let number = name.strip_prefix('#')?;
            let code = match number.strip_prefix(['x', 'X']) {
                Some(hex) => u32::from_str_radix(hex, 16),
                None => number.parse(),
            };
            char::from_u32(code.ok()?)?
        }
    })
}

/// The document with the text of each element of this name made anew.
pub(crate) fn replace(document: &str, name: &str, make: impl Fn(&str) -> String) -> String {
    let (open, close) = (format!("<{name}>"), format!("</{name}>"));
    let mut replaced = String::with_capacity(document.len() + 64);
    let mut rest = document;
    while let Some((before, behind)) = rest.split_once(&open) {
        let Some((text, after)) = behind.split_once(&close) else { break };
        replaced.push_str(before);
        replaced.push_str(&open);
        escape(&mut replaced, &make(&resolved(text)));
        replaced.push_str(&close);
        rest = after;
    }
    replaced.push_str(rest);
    replaced
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_escaped() {
        let mut document = Document::error();
        document.text("Key", "a<b>&\"\r\u{1}ü");
        let text = document.finish("Error");
        assert!(text.ends_with("<Key>a&lt;b&gt;&amp;&quot;&#xd;&#x1;ü</Key></Error>"), "{text}");
        assert_eq!(element("<E><Code>a &amp; &lt;b</Code></E>", "Code").as_deref(), Some("a & <b"));
        assert_eq!(element("<E/>", "Code"), None);
        let escaped = element("<Key>it&#39;s&#x20;&amp;lt; &x; &</Key>", "Key");
        assert_eq!(escaped.as_deref(), Some("it's &lt; &x; &"));
    }
}
