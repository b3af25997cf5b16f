// SPDX-License-Identifier: Apache-2.0
//! Builds an [`Element`] tree from quick-xml's events.
//!
//! Text is neither trimmed nor normalized. In documents from the network, an invalid character or
//! reference affects only its own element, and declared entities are never expanded. Entities are
//! expanded only in local configuration files, which are parsed strictly.

use std::{borrow::Cow, collections::HashMap, fmt};

use quick_xml::{
    Reader, XmlVersion,
    escape::resolve_xml_entity,
    events::{BytesRef, BytesStart, Event},
};

use crate::{
    element::Element,
    entity::{self, Entity},
};

/// Maximum nesting depth of elements, and of entities.
const DEPTH_MAX: usize = 16;
/// Maximum number of declared entities expanded per document.
const EXPANSIONS_MAX: usize = 10_000;
/// Substituted for invalid references. This byte never occurs in valid UTF-8.
const INVALID_CHARACTER: u8 = 0xff;

/// The reason why a document can't be parsed.
#[derive(Debug, derive_more::Display)]
#[display("invalid XML: {}", self.0)]
pub struct ParseError(String);

/// Returns the text of an external entity by its URI, or `None` if it is unreadable.
type LoadEntity<'a> = &'a dyn Fn(&str) -> Option<String>;

impl Element {
    /// Parses a document, whose size the caller has limited, and returns its root.
    ///
    /// Fails if the input is not XML, is truncated or is nested too deeply.
    pub fn parse(document: &[u8]) -> Result<Self, ParseError> {
        Self::parse_at_most(document, usize::MAX)
    }

    /// Parses a document of at most `elements_max` elements.
    ///
    /// # Errors
    /// As for [`Element::parse`], and if there are more elements.
    pub fn parse_at_most(document: &[u8], elements_max: usize) -> Result<Self, ParseError> {
        let mut parser = Parser { elements_left: elements_max, ..Parser::new() };
        parser.read_bytes(document)?;
        parser.finish()
    }

    /// Parses a document up to its first error, for reporting on a reply that may be truncated.
    /// Text that was cut off is dropped. Input that is not XML yields an element without a name.
    pub fn parse_partial(document: &[u8]) -> Self {
        let mut parser = Parser::new();
        // Ignore a parse error, and return the elements that were read before it.
        drop(parser.read_bytes(document));
        if parser.open.len() > 1 {
            parser.open.pop_if(|innermost| innermost.children.is_empty());
        }
        while !parser.open.is_empty() {
            parser.close();
        }
        parser.roots.into_iter().next().unwrap_or_default()
    }

    /// Parses a trusted local file, and expands the entities that it declares. `load` returns the
    /// text of an external entity by its URI.
    ///
    /// Fails if the file is malformed, or uses an undeclared, unreadable or recursive entity.
    pub fn parse_with_entities(text: &str, load: LoadEntity<'_>) -> Result<Self, ParseError> {
        let mut parser = Parser { load: Some(load), ..Parser::new() };
        parser.read(text, 0)?;
        if parser.roots.len() > 1 {
            return Err(ParseError::new("more than one root element"));
        }
        parser.finish()
    }
}

#[derive(Default)]
struct Parser<'a> {
    /// The elements whose end tag is still to come, outermost first.
    open: Vec<Element>,
    roots: Vec<Element>,
    elements_left: usize,
    /// Whether the input was decoded as Latin-1, one character per byte.
    is_widened: bool,
    /// Set for a trusted file only.
    load: Option<LoadEntity<'a>>,
    entities: HashMap<String, Entity>,
    expansions: usize,
}

impl Parser<'_> {
    fn new() -> Self {
        Self { elements_left: usize::MAX, ..Self::default() }
    }

    fn read_bytes(&mut self, document: &[u8]) -> Result<(), ParseError> {
        if let Ok(text) = str::from_utf8(document) {
            return self.read(text, 0);
        }
        // quick-xml only accepts UTF-8, so decode other input as Latin-1. `bytes_of` recovers the
        // original bytes.
        self.is_widened = true;
        self.read(&document.iter().copied().map(char::from).collect::<String>(), 0)
    }

    /// Reads a document, or the replacement text of an entity nested `depth` levels deep.
    fn read(&mut self, text: &str, depth: usize) -> Result<(), ParseError> {
        let mut reader = Reader::from_str(text);
        let is_trusted = self.load.is_some();
        reader.config_mut().allow_dangling_amp = !is_trusted;
        reader.config_mut().expand_empty_elements = true;
        let open_before = self.open.len();
        loop {
            match reader.read_event().map_err(ParseError::new)? {
                Event::Start(tag) => self.start(&tag)?,
                Event::End(_) => self.close(),
                Event::Text(text) => self.push_text(&self.bytes_of(&text)),
                Event::CData(text) => self.push_text(&self.bytes_of(&text)),
                Event::GeneralRef(reference) => self.push_reference(&reference, depth)?,
                Event::DocType(text) if is_trusted => {
                    self.entities.extend(entity::declared_in(&text));
                }
                Event::Eof if self.open.len() == open_before => return Ok(()),
                Event::Eof => return Err(ParseError::new("an element is not closed")),
                _ => {}
            }
        }
    }

    fn start(&mut self, tag: &BytesStart<'_>) -> Result<(), ParseError> {
        if self.open.len() >= DEPTH_MAX || self.elements_left == 0 {
            return Err(ParseError::new("too many elements, or nested too deeply"));
        }
        self.elements_left -= 1;
        let name = self.string_of(tag.local_name().as_ref());
        let mut element = Element { name, ..Element::default() };
        let resolve = |name: &str| match self.entities.get(name) {
            Some(Entity::Internal(text)) => Some(text.as_str()),
            _ => resolve_xml_entity(name),
        };
        for attribute in tag.attributes().with_checks(false) {
            let parsed = attribute.map_err(quick_xml::Error::from).and_then(|attribute| {
                let value =
                    attribute.normalized_value_with(XmlVersion::Implicit1_0, DEPTH_MAX, resolve)?;
                Ok((self.string_of(attribute.key.as_ref()), self.string_of(&value)))
            });
            match parsed {
                Ok(attribute) => element.attributes.push(attribute),
                Err(error) if self.load.is_some() => return Err(ParseError::new(error)),
                Err(_) => break,
            }
        }
        self.open.push(element);
        Ok(())
    }

    fn close(&mut self) {
        let closed = self.open.pop();
        self.open.last_mut().map_or(&mut self.roots, |parent| &mut parent.children).extend(closed);
    }

    fn push_text(&mut self, text: &[u8]) {
        if let Some(element) = self.open.last_mut() {
            element.text.extend_from_slice(text);
        }
    }

    /// Appends the expansion of `&reference;`.
    fn push_reference(&mut self, reference: &BytesRef<'_>, depth: usize) -> Result<(), ParseError> {
        match (resolve_character(reference), self.load) {
            (Some(character), _) => self.push_text(character.encode_utf8(&mut [0; 4]).as_bytes()),
            (None, None) => self.push_text(&[INVALID_CHARACTER]),
            (None, Some(load)) => self.expand(reference, load, depth)?,
        }
        Ok(())
    }

    fn expand(&mut self, name: &str, load: LoadEntity<'_>, depth: usize) -> Result<(), ParseError> {
        let failed = |cause| ParseError::new(format_args!("the entity '{name}' {cause}"));
        self.expansions += 1;
        if depth >= DEPTH_MAX || self.expansions > EXPANSIONS_MAX {
            return Err(failed("is recursive or expanded too often"));
        }
        let text = match self.entities.get(name).ok_or_else(|| failed("is not declared"))? {
            Entity::Internal(text) => text.clone(),
            Entity::External(uri) => load(uri).ok_or_else(|| failed("can't be read"))?,
        };
        self.read(&text, depth + 1)
    }

    /// Returns the original input bytes of `text`, reversing the Latin-1 decoding if it was
    /// applied.
    fn bytes_of<'t>(&self, text: &'t str) -> Cow<'t, [u8]> {
        match self.is_widened {
            true => text.chars().map(|c| u8::try_from(c).unwrap_or(INVALID_CHARACTER)).collect(),
            false => Cow::Borrowed(text.as_bytes()),
        }
    }

    fn string_of(&self, text: &str) -> String {
        match self.is_widened {
            true => String::from_utf8_lossy(&self.bytes_of(text)).into_owned(),
            false => text.to_owned(),
        }
    }

    fn finish(mut self) -> Result<Element, ParseError> {
        self.roots.pop().ok_or_else(|| ParseError::new("no root element"))
    }
}

/// Resolves a character reference or a predefined entity.
fn resolve_character(reference: &BytesRef<'_>) -> Option<char> {
    // quick-xml rejects the characters that XML forbids, but an object key may contain them.
    let Some(number) = reference.strip_prefix('#') else {
        return resolve_xml_entity(reference)?.chars().next();
    };
    let (digits, radix) = number.strip_prefix('x').map_or((number, 10), |digits| (digits, 16));
    char::from_u32(u32::from_str_radix(digits, radix).ok()?)
}

impl ParseError {
    fn new(cause: impl fmt::Display) -> Self {
        Self(cause.to_string())
    }
}

impl std::error::Error for ParseError {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_preserved_exactly() {
        let document = b"<?xml version=\"1.0\"?>\n<R xmlns=\"http://s3\"><Key> a &amp;&#x20;b \
            </Key><Key><![CDATA[<x>]]></Key><None/></R>";
        let root = Element::parse(document).expect("XML");
        let keys: Vec<_> = root.all("Key").map(|key| &*key.text).collect();
        assert_eq!(keys, [&b" a & b "[..], b"<x>"]);
        assert_eq!((&*root.name, root.text("None"), root.text("No")), ("R", Some(""), None));
    }

    #[test]
    fn invalid_characters_affect_only_their_element() {
        for (written, meant) in [
            (&b"\x01\x0b\r\n"[..], &b"\x01\x0b\r\n"[..]),
            (b"&#x1;&#11;&#xffff;", "\u{1}\u{b}\u{ffff}".as_bytes()),
            (b"\0&#0;&#x00;", b"\0\0\0"),
            ("\u{fc}\u{1f600}".as_bytes(), "\u{fc}\u{1f600}".as_bytes()),
            (b"caf\xe9", b"caf\xe9"),
            (b"<![CDATA[\xe9\x02]]>", b"\xe9\x02"),
            (b"&#xd800;&unknown;&#;", b"\xff\xff\xff"),
            (b"Net & Works", b"Net & Works"),
        ] {
            let document = [b"<R><A>", written, b"</A><B>b</B></R>"].concat();
            let root = Element::parse(&document).expect("XML");
            assert_eq!(root.bytes("A"), Some(meant), "{}", written.escape_ascii());
            assert_eq!(root.text("A"), std::str::from_utf8(meant).ok());
            assert_eq!(root.text("B"), Some("b"));
        }
    }

    #[test]
    fn garbage_is_an_error_and_never_a_panic() {
        let deep = "<a>".repeat(100);
        let garbage: [&[u8]; 6] = [b"", b"hello", b"<a>", b"<a></b>", b"</a>", deep.as_bytes()];
        for document in garbage {
            assert!(Element::parse(document).is_err(), "{:?}", String::from_utf8_lossy(document));
        }
    }

    #[test]
    fn byte_order_mark_attributes_and_element_limit() {
        let document = "\u{feff}<?xml version='1.0'?><R><x:N E='a&amp;b'> n </x:N></R>".as_bytes();
        let root = Element::parse_at_most(document, 2).expect("XML");
        assert_eq!((root.text("N"), root.children[0].attribute("E")), (Some(" n "), Some("a&b")));
        assert!(Element::parse_at_most(document, 1).is_err());
    }

    #[test]
    fn partial_parse_keeps_only_complete_text() {
        let root = Element::parse_partial(b" <R><Error><Code>A</Code><Message>cut o");
        assert_eq!(root.name, "R");
        assert_eq!((root.find_text("Code"), root.find_text("Message")), (Some("A".into()), None));
        assert_eq!(Element::parse_partial(b"<Error><Co").name, "Error");
        assert_eq!(Element::parse_partial(b"  ").name, "");
    }

    #[test]
    fn entities_are_expanded_in_trusted_files_only() {
        let doctype = "<!DOCTYPE R [<!-- <!ENTITY a 'no'> --><!ENTITY a \"1\">\
            <!ENTITY b SYSTEM 'b.xml'><!ENTITY c PUBLIC 'id' 'b.xml'>\
            <!ENTITY gone SYSTEM 'gone.xml'><!ENTITY loop '&loop;'>]>";
        let load = |uri: &str| (uri == "b.xml").then(|| "<B x='&a;'>&a;2</B>".to_owned());
        let parse = |body| Element::parse_with_entities(&format!("{doctype}<R>{body}</R>"), &load);
        let root = parse("&b;&c;").expect("XML");
        assert_eq!((root.all("B").count(), root.text("B")), (2, Some("12")));
        assert_eq!(root.children[0].attribute("x"), Some("1"));
        for body in ["&gone;", "&loop;", "&unknown;", "a & b", "</R><R>"] {
            assert!(parse(body).is_err(), "{body}");
        }
        let untrusted = Element::parse(format!("{doctype}<R><A>&a;&b;</A></R>").as_bytes());
        assert_eq!(untrusted.expect("XML").bytes("A"), Some(&b"\xff\xff"[..]));
    }
}
