// SPDX-License-Identifier: Apache-2.0
//! The INI parser for AWS profile files.
//!
//! It follows botocore, which uses Python's `configparser` (expected results are in
//! `tests/profiles.json`): a line indented further than the previous setting continues it, setting
//! names are case-insensitive, and `[DEFAULT]` applies to every section. Like other SDKs, it also
//! accepts trailing comments, byte-order marks and UTF-16. Unparsable lines are ignored.

use std::collections::HashMap;

use encoding_rs::UTF_8;

/// The values of a section, keyed by lowercase setting name.
pub(super) type Values = HashMap<String, String>;

/// The section whose values apply to all other sections.
const DEFAULT_SECTION: &str = "DEFAULT";
/// The settings whose values may contain ` #`.
const FREE_TEXT: [&str; 2] = ["credential_process", "external_id"];

/// Parses a file into its sections.
pub(super) fn sections(bytes: &[u8]) -> HashMap<String, Values> {
    let mut sections: HashMap<String, Values> = HashMap::new();
    // The current section, and the current setting with its indentation.
    let mut section: Option<String> = None;
    let mut setting: Option<(String, usize)> = None;
    let (text, ..) = UTF_8.decode(bytes);
    for line in text.split(['\r', '\n']) {
        let line = without_comment(line);
        let bare = line.trim();
        if bare.is_empty() {
            continue;
        }
        let depth = line.len() - line.trim_start().len();
        let values = section.as_ref().and_then(|section| sections.get_mut(section));
        if let (Some(values), Some((name, _))) =
            (values, setting.as_ref().filter(|(_, above)| depth > *above))
        {
            let value = values.entry(name.clone()).or_default();
            value.push('\n');
            value.push_str(bare);
        } else if let Some(name) = heading(bare) {
            sections.entry(name.to_owned()).or_default();
            (section, setting) = (Some(name.to_owned()), None);
        } else if let Some((name, value)) = split(bare)
            && let Some(section) = &section
        {
            let values = sections.entry(section.clone()).or_default();
            values.insert(name.clone(), value.to_owned());
            setting = Some((name, depth));
        }
    }
    let defaults = sections.remove(DEFAULT_SECTION).unwrap_or_default();
    for values in sections.values_mut() {
        for (name, value) in &defaults {
            values.entry(name.clone()).or_insert_with(|| value.clone());
        }
    }
    sections
}

/// Returns the nested setting `name` within `value`, e.g. `endpoint_url` under `s3 =`.
pub(super) fn nested_value<'a>(value: &'a str, name: &str) -> Option<&'a str> {
    let lines = value.strip_prefix('\n')?.lines();
    let found = lines.filter_map(|line| line.split_once('=')).find(|(key, _)| key.trim() == name);
    found.map(|(_, value)| value.trim())
}

/// Strips a full-line comment, or a trailing ` #` comment unless the value is free text. A trailing
/// `;` is kept, because command lines may contain semicolons.
fn without_comment(line: &str) -> &str {
    if line.trim_start().starts_with([';', '#']) {
        return "";
    }
    let is_free_text = split(line.trim()).is_some_and(|(name, _)| FREE_TEXT.contains(&&*name));
    line.split_once(" #").filter(|_| !is_free_text).map_or(line, |(content, _)| content)
}

fn heading(line: &str) -> Option<&str> {
    let rest = line.strip_prefix('[')?;
    let name = &rest[..rest.rfind(']')?];
    (!name.is_empty()).then_some(name)
}

fn split(line: &str) -> Option<(String, &str)> {
    let (name, value) = line.split_once(['=', ':'])?;
    let name = name.trim_end().to_lowercase();
    (!name.is_empty()).then(|| (name, value.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_and_line_endings_do_not_matter() {
        let plain =
            "[work]\nREGION = eu-west-1 # near\n\n  # said above\n[DEFAULT]\noutput: json\n";
        let expected = sections(plain.as_bytes());
        assert_eq!(expected.len(), 1);
        assert_eq!(expected["work"]["region"], "eu-west-1");
        assert_eq!(expected["work"]["output"], "json");
        let wide = |bytes: fn(u16) -> [u8; 2]| {
            let text = format!("\u{feff}{plain}");
            text.encode_utf16().flat_map(bytes).collect::<Vec<_>>()
        };
        for saved in [
            plain.replace('\n', "\r\n").into_bytes(),
            plain.replace('\n', "\r").into_bytes(),
            format!("\u{feff}{plain}").into_bytes(),
            wide(u16::to_le_bytes),
            wide(u16::to_be_bytes),
        ] {
            assert_eq!(sections(&saved), expected, "{saved:?}");
        }
    }

    #[test]
    fn indented_lines_continue_the_previous_setting() {
        let text = "[a]\n  s3 =\n    endpoint_url = http://a\n    x = y\n  region = r\n\tb = c\n";
        let values = &sections(text.as_bytes())["a"];
        assert_eq!(nested_value(&values["s3"], "endpoint_url"), Some("http://a"));
        assert_eq!(values["region"], "r");
        assert_eq!(nested_value("plain", "endpoint_url"), None);
        for garbage in ["", "=", "[", "]", "[]\n=x", "x = y", "[a\n = ", " \n[a]\n  =\n   b"] {
            let _ = sections(garbage.as_bytes());
        }
    }
}
