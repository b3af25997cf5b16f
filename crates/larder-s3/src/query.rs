// SPDX-License-Identifier: Apache-2.0
//! Parses query strings into decoded names and values, preserving their order.

use percent_encoding::percent_decode_str;

/// Decoded query parameters. A plus sign decodes to a space, as in HTML forms.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Query(Vec<(String, String)>);

impl Query {
    /// Parses a query string. Invalid UTF-8 is decoded lossily; such requests are rejected later.
    pub(crate) fn parse(text: Option<&str>) -> Self {
        let Some(text) = text else { return Self::default() };
        let pairs = text.split('&').filter(|pair| !pair.is_empty()).map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            (decode(name), decode(value))
        });
        Self(pairs.collect())
    }

    /// Returns the value of the first parameter with this name.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// Returns the value of the first parameter with this name, unless it is empty.
    pub(crate) fn get_non_empty(&self, name: &str) -> Option<&str> {
        self.get(name).filter(|value| !value.is_empty())
    }

    /// Iterates over all parameters in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &(String, String)> {
        self.0.iter()
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    pub(crate) fn has_any(&self, names: &[&str]) -> bool {
        self.0.iter().any(|(known, _)| names.contains(&known.as_str()))
    }
}

fn decode(text: &str) -> String {
    if !text.contains(['+', '%']) {
        return text.to_owned();
    }
    let spaced = text.replace('+', " ");
    percent_decode_str(&spaced).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::Query;

    #[test]
    fn values_are_decoded_once() {
        let query = Query::parse(Some("prefix=a%2Bb+%2525&acl&x=%C3%BC=1"));
        assert_eq!(query.get("prefix"), Some("a+b %25"));
        assert_eq!(query.get("acl"), Some(""));
        assert_eq!(query.get("x"), Some("ü=1"));
        assert_eq!(query.get_non_empty("acl"), None);
        assert!(!Query::parse(None).has("a"));
    }
}
