// SPDX-License-Identifier: Apache-2.0
//! The element tree of a document.

use std::borrow::Cow;

use crate::writer::XmlWriter;

/// An XML element.
///
/// Text is kept as bytes, because stores send keys that are not UTF-8, and one such key must not
/// invalidate the document.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Element {
    /// The name, without its namespace prefix.
    pub name: String,
    /// The child elements, in document order.
    pub children: Vec<Element>,
    pub(crate) text: Vec<u8>,
    pub(crate) attributes: Vec<(String, String)>,
}

impl Element {
    /// Creates an element that contains only text.
    pub fn new(name: &str, text: &str) -> Self {
        Self { name: name.to_owned(), text: text.into(), ..Self::default() }
    }

    /// Creates an element that contains only other elements.
    pub fn with_children(name: &str, children: Vec<Self>) -> Self {
        Self { name: name.to_owned(), children, ..Self::default() }
    }

    /// Returns this element's own untrimmed text, with invalid characters replaced by U+FFFD.
    pub fn content(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.text)
    }

    /// Replaces this element's own text.
    pub fn set_content(&mut self, text: impl Into<String>) {
        self.text = text.into().into_bytes();
    }

    /// Returns the value of an attribute.
    pub fn attribute(&self, name: &str) -> Option<&str> {
        self.attributes.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// Returns the children named `name`.
    pub fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Self> + Clone {
        self.children.iter().filter(move |child| child.name == name)
    }

    /// Returns the first child named `name`.
    #[must_use]
    pub fn child(&self, name: &str) -> Option<&Self> {
        self.children.iter().find(|child| child.name == name)
    }

    /// Returns the untrimmed text of the first child named `name`, if it is valid UTF-8.
    pub fn text(&self, name: &str) -> Option<&str> {
        str::from_utf8(self.bytes(name)?).ok()
    }

    /// Returns the text of the first child named `name`; see [`Element::content`].
    pub fn lossy_text(&self, name: &str) -> Option<Cow<'_, str>> {
        self.child(name).map(Self::content)
    }

    /// Returns the raw text of the first child named `name`.
    pub fn bytes(&self, name: &str) -> Option<&[u8]> {
        self.child(name).map(|child| &*child.text)
    }

    /// Returns the text of the first element named `name` at any depth below this one.
    pub fn find_text(&self, name: &str) -> Option<String> {
        self.children.iter().find_map(|child| match child.name == name {
            true => Some(child.content().into_owned()),
            false => child.find_text(name),
        })
    }

    /// Serializes this element, without attributes, as the root of an S3 document. As in S3, an
    /// error document has no namespace.
    pub fn to_document(&self) -> String {
        let mut document = match self.name.as_str() {
            "Error" => XmlWriter::document("Error"),
            name => XmlWriter::new(name),
        };
        self.write_content(&mut document);
        document.finish(&self.name)
    }

    fn write_content(&self, document: &mut XmlWriter) {
        if self.children.is_empty() {
            document.content(&self.content());
        }
        for child in &self.children {
            document.open(&child.name);
            child.write_content(document);
            document.close(&child.name);
        }
    }
}
