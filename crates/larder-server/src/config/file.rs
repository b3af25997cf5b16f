// SPDX-License-Identifier: Apache-2.0
//! Parses the configuration file. Keys and values are validated with their positions, so that each
//! error gives the file, line and key.

use std::path::Path;

use larder_core::{Error, Result};
use larder_settings::{Field, Section, Shape, nearest};
use toml::{Value, de::DeTable, de::DeValue};

use super::{
    layers::{ConfigLayers, ConfigSource, ConfigTable},
    paths::resolve_paths,
    settings::Config,
};

/// Maximum number of tables of one kind, such as `[[mount]]`.
const TABLES_MAX: usize = 1_000;

impl ConfigLayers {
    /// Applies `text`, the content of `path`, on top of the current values.
    ///
    /// Fails with `Invalid`, with one line for each error in the text.
    pub fn apply_text(&mut self, path: &Path, text: &str) -> Result<()> {
        let line_ends = text.match_indices('\n').map(|(at, _)| at).collect();
        let mut reader = ConfigReader { path, line_ends, problems: Vec::new() };
        let parsed = DeTable::parse(text).and_then(|spans| Ok((spans, toml::from_str(text)?)));
        let (spans, values) = match parsed {
            Ok(parsed) => parsed,
            Err(error) => {
                let (_, other_errors) = DeTable::parse_recoverable(text);
                for error in std::iter::once(error).chain(other_errors) {
                    let at = error.span().map_or(0, |span| span.start);
                    reader.report(at, &syntax_problem(text, at, error.message().trim()));
                }
                // Keep only the first error on each line; the rest are consequences of it.
                reader.problems.sort_by_key(|(line, _)| *line);
                reader.problems.dedup_by_key(|(line, _)| *line);
                return Err(reader.into_error());
            }
        };
        reader.root(self, spans.get_ref(), &values);
        if reader.problems.is_empty() { Ok(()) } else { Err(reader.into_error()) }
    }
}

/// Describes a syntax error at the offset `at`. Its cause may be a space that looks like any other.
fn syntax_problem(text: &str, at: usize, message: &str) -> String {
    let start = text.get(..at).and_then(|it| it.rfind('\n')).map_or(0, |end| end + 1);
    let line = text[start..].lines().next().unwrap_or_default();
    match line.chars().find(|it| it.is_whitespace() && !it.is_ascii()) {
        Some(space) => {
            format!("{message}; replace the special space U+{:04X} in this line", u32::from(space))
        }
        None => message.to_owned(),
    }
}

struct ConfigReader<'a> {
    path: &'a Path,
    /// The offset of each newline in the text.
    line_ends: Vec<usize>,
    /// Line numbers and error messages.
    problems: Vec<(usize, String)>,
}

impl ConfigReader<'_> {
    fn root(&mut self, layers: &mut ConfigLayers, spans: &DeTable<'_>, values: &toml::Table) {
        let root = &Config::SECTIONS[0];
        for (key, span) in spans {
            let name = key.get_ref().as_ref();
            let at = key.span().start;
            let Some(value) = values.get(name) else { continue };
            if let Some(field) = root.field(name) {
                self.leaf(layers.first(""), root, field, at, value);
                continue;
            }
            let section = Config::SECTIONS[1..].iter().find(|section| section.name == name);
            match (section, value, span.get_ref()) {
                (Some(section), Value::Table(values), DeValue::Table(spans))
                    if section.shape == Shape::One =>
                {
                    self.table(section, layers.first(section.name), spans, values);
                }
                (Some(section), Value::Array(values), DeValue::Array(spans))
                    if section.shape == Shape::Many =>
                {
                    self.list(layers, section, spans, values);
                }
                (Some(section), ..) => {
                    let brackets = table_header(section);
                    self.report(at, &format!("'{name}' must be a table; use {brackets}"));
                }
                (None, ..) => self.unknown(root, name, at),
            }
        }
    }

    fn list(
        &mut self,
        layers: &mut ConfigLayers,
        section: &'static Section,
        spans: &toml::de::DeArray<'_>,
        values: &[Value],
    ) {
        if let Some(excess) = spans.get(TABLES_MAX) {
            let header = table_header(section);
            let message = format!(
                "too many {header}: {} given, at most {TABLES_MAX} of any table",
                spans.len()
            );
            return self.report(excess.span().start, &message);
        }
        for (span, value) in spans.iter().zip(values) {
            let (DeValue::Table(spans), Value::Table(values)) = (span.get_ref(), value) else {
                let brackets = table_header(section);
                let message = format!("expected a {brackets} header before these keys");
                self.report(span.span().start, &message);
                continue;
            };
            let mut entry = ConfigTable::with_defaults(section);
            self.table(section, &mut entry, spans, values);
            let missing = section.fields.iter().filter(|field| field.required);
            for field in missing.filter(|field| !values.contains_key(field.name)) {
                let name = field.name;
                let type_name = field.type_name;
                let message = format!("this [[{}]] is missing {name} ({type_name})", section.name);
                self.report(span.span().start, &message);
            }
            layers.push(section.name, entry);
        }
    }

    fn table(
        &mut self,
        section: &'static Section,
        entry: &mut ConfigTable,
        spans: &DeTable<'_>,
        values: &toml::Table,
    ) {
        for (key, _) in spans {
            let name = key.get_ref().as_ref();
            let at = key.span().start;
            match (section.field(name), values.get(name)) {
                (Some(field), Some(value)) => self.leaf(entry, section, field, at, value),
                _ => self.unknown(section, name, at),
            }
        }
    }

    fn leaf(
        &mut self,
        entry: &mut ConfigTable,
        section: &Section,
        field: &Field,
        at: usize,
        value: &Value,
    ) {
        if let Err(error) = section.check(field, value) {
            return self.report(at, error.message());
        }
        let line = self.line(at);
        let value = if field.is_path { resolve_paths(self.path, value) } else { value.clone() };
        entry.set(field.name, value, ConfigSource::File { line });
    }

    fn unknown(&mut self, section: &Section, name: &str, at: usize) {
        let tables = Config::SECTIONS[1..].iter().map(|section| section.name);
        let tables = tables.filter(|_| section.shape == Shape::Root);
        let fields = section.fields.iter().map(|field| field.name);
        let location = describe_position(section);
        let required = section.fields.iter().filter(|it| it.required).map(|it| it.name);
        let other = Config::SECTIONS.iter().find(|other| other.field(name).is_some());
        let hint = match other.filter(|_| nearest(name, required).is_none()) {
            Some(other) => format!("it belongs {}", describe_position(other)),
            None => match nearest(name, fields.clone().chain(tables.clone())) {
                Some(near) => format!("did you mean '{near}'?"),
                None => {
                    let known: Vec<&str> = fields.chain(tables).collect();
                    format!("valid settings: {}", known.join(", "))
                }
            },
        };
        self.report(at, &format!("unknown setting '{name}' {location}; {hint}"));
    }

    fn report(&mut self, at: usize, message: &str) {
        let line = self.line(at);
        self.problems.push((line, message.to_owned()));
    }

    /// Returns the errors sorted by line number.
    fn into_error(mut self) -> Error {
        self.problems.sort_by_key(|(line, _)| *line);
        let path = self.path.display();
        let messages = self.problems.iter();
        let lines: Vec<_> = messages.map(|(line, it)| format!("{path}:{line}: {it}")).collect();
        Error::invalid(lines.join("\n"))
    }

    fn line(&self, at: usize) -> usize {
        self.line_ends.partition_point(|end| *end < at) + 1
    }
}

/// Returns a section's TOML header, such as `[s3]`.
fn table_header(section: &Section) -> String {
    match section.shape {
        Shape::Root => String::new(),
        Shape::One => format!("[{}]", section.name),
        Shape::Many => format!("[[{}]]", section.name),
    }
}

/// Describes a section's position for error messages, such as `in [s3]`.
fn describe_position(section: &Section) -> String {
    match section.shape {
        Shape::Root => "at the top level".to_owned(),
        Shape::One | Shape::Many => format!("in {}", table_header(section)),
    }
}
