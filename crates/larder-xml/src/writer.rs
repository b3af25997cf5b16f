// SPDX-License-Identifier: Apache-2.0
//! Writes XML documents.
//!
//! Keys may contain characters that XML 1.0 forbids. Like S3, this module writes them as numeric
//! references anyway; clients that expect such keys request `encoding-type=url`.

use std::fmt::{Display, Write};

/// The first line of a document.
pub const DECLARATION: &str = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n";
/// The XML namespace of S3 documents.
const S3_NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";

/// A builder for an XML document. Text is escaped; element names are not.
#[derive(Debug)]
pub struct XmlWriter(String);

impl XmlWriter {
    /// Starts a document in the S3 namespace.
    pub fn new(root: &str) -> Self {
        let mut text = String::with_capacity(1024);
        text.push_str(DECLARATION);
        Self(text).with_root(root, Some(S3_NAMESPACE))
    }

    /// Starts a document without a namespace.
    pub fn document(root: &str) -> Self {
        Self(DECLARATION.to_owned()).with_root(root, None)
    }

    /// Starts a document without a declaration or a namespace.
    pub fn fragment(root: &str) -> Self {
        Self(String::new()).with_root(root, None)
    }

    /// Starts a document in `namespace`, without a declaration.
    pub fn fragment_in(root: &str, namespace: &str) -> Self {
        Self(String::new()).with_root(root, Some(namespace))
    }

    fn with_root(mut self, root: &str, namespace: Option<&str>) -> Self {
        match namespace {
            Some(namespace) => self.0.extend(["<", root, " xmlns=\"", namespace, "\">"]),
            None => self.open(root),
        }
        self
    }

    /// Appends a start tag.
    pub fn open(&mut self, name: &str) {
        self.0.extend(["<", name, ">"]);
    }

    /// Appends an end tag.
    pub fn close(&mut self, name: &str) {
        self.0.extend(["</", name, ">"]);
    }

    /// Appends escaped text to the open element.
    pub fn content(&mut self, text: &str) {
        escape(&mut self.0, text);
    }

    /// Appends an element with escaped text.
    pub fn text(&mut self, name: &str, text: &str) {
        self.open(name);
        self.content(text);
        self.close(name);
    }

    /// Appends an element with a number or a boolean.
    pub fn value(&mut self, name: &str, value: impl Display) {
        let _ = write!(self.0, "<{name}>{value}</{name}>");
    }

    /// Closes the root element and returns the document.
    pub fn finish(mut self, root: &str) -> String {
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
            // Escape control characters and non-characters. This includes the carriage return,
            // which parsers would normalize to a newline, changing the key.
            '\0'..='\u{1f}' | '\u{7f}' | '\u{fffe}' | '\u{ffff}' => {
                let _ = write!(out, "&#x{:x};", u32::from(c));
            }
            _ => out.push(c),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Element;

    #[test]
    fn text_is_escaped_and_read_back_exactly() {
        let mut document = XmlWriter::document("Error");
        let key = " a<b>&\"\r\u{1}ü ";
        document.text("Key", key);
        let text = document.finish("Error");
        assert!(text.ends_with("<Key> a&lt;b&gt;&amp;&quot;&#xd;&#x1;ü </Key></Error>"), "{text}");
        let root = Element::parse(text.as_bytes()).expect("XML");
        assert_eq!((root.text("Key"), root.to_document()), (Some(key), text));
    }
}
