// SPDX-License-Identifier: Apache-2.0
//! IAM wildcard patterns: `*` matches any text, including slashes, and `?` matches one character.

/// Replaces wildcards in generated examples. No policy is expected to contain this character.
pub(super) const FILLER: char = char::MAX;

/// A pattern with its policy variables substituted.
#[derive(Debug, Clone, Default)]
pub(crate) struct Pattern {
    /// The literal prefix before the first wildcard. It rejects most inputs with a single
    /// comparison.
    start: String,
    rest: Vec<PatternToken>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PatternToken {
    Literal(char),
    One,
    Any,
}

/// A part of a pattern that lies between two `*`, and so may be anywhere in a text.
#[derive(Debug, Clone, Copy)]
pub(super) enum Search {
    /// It is found in one pass over the text.
    Literal,
    /// It has a `?`, and so may take a pass for each of its characters.
    WithWildcards { characters: usize },
}

impl Pattern {
    /// Parses a pattern. If `wildcards` is false, `*` and `?` are literals.
    ///
    /// Returns `None`, which matches nothing, if the pattern uses a variable that has no value. For
    /// example, `user` has no value for temporary credentials derived from owner credentials.
    ///
    /// # Errors
    /// A message if a variable is unknown or unterminated.
    pub(crate) fn parse(
        mut text: &str,
        user: &str,
        wildcards: bool,
    ) -> Result<Option<Self>, String> {
        let mut pattern = Self::default();
        let mut is_complete = true;
        while let Some(character) = text.chars().next() {
            if let Some(remainder) = text.strip_prefix("${") {
                let (name, rest) = remainder
                    .split_once('}')
                    .ok_or("unterminated variable; close `${` with `}`")?;
                let value = variable(name, user)?;
                is_complete &= value.is_some();
                value.unwrap_or_default().chars().for_each(|character| pattern.push(character));
                text = rest;
                continue;
            }
            match character {
                '*' if wildcards => pattern.rest.push(PatternToken::Any),
                '?' if wildcards => pattern.rest.push(PatternToken::One),
                character => pattern.push(character),
            }
            text = &text[character.len_utf8()..];
        }
        Ok(is_complete.then_some(pattern))
    }

    fn push(&mut self, character: char) {
        if self.rest.is_empty() {
            self.start.push(character)
        } else {
            self.rest.push(PatternToken::Literal(character))
        }
    }

    pub(crate) fn matches(&self, text: &str) -> bool {
        text.strip_prefix(&self.start).is_some_and(|rest| matches(&self.rest, rest))
    }

    /// Matches ignoring ASCII case. The pattern must be lowercase.
    pub(crate) fn matches_any_case(&self, text: &str) -> bool {
        text.split_at_checked(self.start.len()).is_some_and(|(start, rest)| {
            start.eq_ignore_ascii_case(&self.start)
                && match self.rest[..] {
                    [] | [PatternToken::Any] => matches(&self.rest, rest),
                    _ => matches(&self.rest, &rest.to_ascii_lowercase()),
                }
        })
    }

    /// Returns whether the pattern is guaranteed to match every text that starts with `start`.
    pub(crate) fn matches_all_from(&self, start: &str) -> bool {
        self.rest.last() == Some(&PatternToken::Any) && self.matches(start)
    }

    /// Returns whether the pattern matches at least one text that starts with `start`.
    pub(crate) fn matches_some_from(&self, start: &str) -> bool {
        let mut tokens = self.tokens();
        for character in start.chars() {
            match tokens.next() {
                Some(PatternToken::Any) => return true,
                Some(token) if token.accepts(character) => {}
                _ => return false,
            }
        }
        true
    }

    /// Returns whether a resource pattern can match the name of a mount, which has no slash.
    pub(super) fn may_match_a_mount(&self) -> bool {
        self.tokens().all(|it| it != PatternToken::Literal('/'))
    }

    /// Returns whether a resource pattern can match the name of a file: a mount, a slash and a key.
    pub(super) fn may_match_a_file(&self) -> bool {
        self.rest.contains(&PatternToken::Any)
            || self.tokens().skip_while(|it| *it != PatternToken::Literal('/')).count() > 1
    }

    /// Returns whether every name that a resource pattern matches has a `.` or `..` in its path.
    pub(super) fn has_dot_segment(&self) -> bool {
        const DOT: PatternToken = PatternToken::Literal('.');
        let tokens: Vec<_> = self.tokens().collect();
        let segments = tokens.split(|it| matches!(it, PatternToken::Literal('/' | '\\')));
        segments.skip(1).any(|segment| matches!(segment, [DOT] | [DOT, DOT]))
    }

    /// Returns the mount that a resource pattern names without a wildcard.
    pub(super) fn literal_mount(&self) -> Option<&str> {
        let before_slash = self.start.split_once('/').map(|(mount, _)| mount);
        before_slash.or(self.rest.is_empty().then_some(&self.start))
    }

    /// Returns what matching this pattern has to search for. All other work is one pass over it.
    pub(super) fn searches(&self) -> impl Iterator<Item = Search> {
        let mut parts = self.rest.split(|it| *it == PatternToken::Any).skip(1).collect::<Vec<_>>();
        parts.pop();
        parts.into_iter().filter(|part| !part.is_empty()).map(|part| {
            match part.contains(&PatternToken::One) {
                true => Search::WithWildcards { characters: part.len() },
                false => Search::Literal,
            }
        })
    }

    fn tokens(&self) -> impl Iterator<Item = PatternToken> {
        self.start.chars().map(PatternToken::Literal).chain(self.rest.iter().copied())
    }

    /// Returns an example string that matches the pattern and starts with `start`, if one exists. A
    /// trailing `*` expands to nothing.
    pub(super) fn example_from(&self, start: &str) -> Option<String> {
        if !self.matches_some_from(start) {
            return None;
        }
        let tokens: Vec<_> = self.tokens().collect();
        let star = tokens.iter().position(|it| *it == PatternToken::Any).unwrap_or(tokens.len());
        let rest = &tokens[star.min(start.chars().count())..];
        let characters =
            rest.strip_suffix(&[PatternToken::Any]).unwrap_or(rest).iter().map(|it| match it {
                PatternToken::Literal(character) => *character,
                PatternToken::One | PatternToken::Any => FILLER,
            });
        Some(start.chars().chain(characters).collect())
    }
}

/// The value of `${NAME}` or `${NAME, 'DEFAULT'}`.
fn variable<'a>(text: &'a str, user: &'a str) -> Result<Option<&'a str>, String> {
    let with_default = text.split_once(',').and_then(|(name, default)| {
        Some((name, default.trim().strip_prefix('\'')?.strip_suffix('\'')?))
    });
    let (name, default) = with_default.map_or((text, None), |(name, it)| (name, Some(it)));
    match name.to_ascii_lowercase().as_str() {
        "aws:username" | "aws:userid" => Ok(Some(user).filter(|it| !it.is_empty()).or(default)),
        "*" | "?" | "$" => Ok(Some(name)),
        _ => Err(format!("unknown variable ${{{text}}}; use ${{aws:username}} or ${{aws:userid}}")),
    }
}

impl PatternToken {
    fn accepts(self, character: char) -> bool {
        self == Self::One || self == Self::Literal(character)
    }

    fn literal(&self) -> Option<char> {
        if let Self::Literal(character) = self { Some(*character) } else { None }
    }
}

/// Matches `text` against a wildcard pattern. The parts before the first `*` and after the last
/// have fixed positions. For each part in between, its first occurrence is as good as any later
/// one, so nothing is tried twice.
fn matches(tokens: &[PatternToken], text: &str) -> bool {
    let mut parts = tokens.split(|it| *it == PatternToken::Any);
    let Some(text) = strip_start(parts.next().unwrap_or_default(), text) else { return false };
    let Some(last) = parts.next_back() else { return text.is_empty() };
    let mut characters = text.chars();
    last.iter().rev().all(|token| characters.next_back().is_some_and(|it| token.accepts(it)))
        && parts.try_fold(characters.as_str(), |text, part| skip_past(part, text)).is_some()
}

/// Returns what follows `part`, if `text` starts with it.
fn strip_start<'a>(part: &[PatternToken], text: &'a str) -> Option<&'a str> {
    let mut characters = text.chars();
    let is_match = part.iter().all(|token| characters.next().is_some_and(|it| token.accepts(it)));
    is_match.then_some(characters.as_str())
}

/// Returns what follows the first occurrence of `part` in `text`.
fn skip_past<'a>(part: &[PatternToken], text: &'a str) -> Option<&'a str> {
    match part.iter().map(PatternToken::literal).collect::<Option<String>>() {
        Some(literal) => text.split_once(&literal).map(|(_, rest)| rest),
        None => text.char_indices().find_map(|(at, _)| strip_start(part, &text[at..])),
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::ProptestConfig, proptest, test_runner::RngSeed};

    use super::*;

    fn reference_match(pattern: &[char], text: &[char]) -> bool {
        match (pattern, text) {
            (['*', rest @ ..], _) => (0..=text.len()).any(|at| reference_match(rest, &text[at..])),
            ([one, rest @ ..], [other, more @ ..]) => {
                [*other, '?'].contains(one) && reference_match(rest, more)
            }
            _ => pattern.is_empty() && text.is_empty(),
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 5_000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default()
        })]
        #[test]
        fn agrees_with_the_reference_matcher(
            source in "[aü*?]{0,8}", start in "[aü]{0,3}", end in "[aü]{0,4}"
        ) {
            let characters = |text: &str| text.chars().collect::<Vec<_>>();
            let pattern = Pattern::parse(&source, "", true).unwrap().unwrap();
            let text = format!("{start}{end}");
            let is_match = reference_match(&characters(&source), &characters(&text));
            assert_eq!(pattern.matches(&text), is_match);
            assert!(is_match || !pattern.matches_all_from(&start));
            assert!(!is_match || pattern.matches_some_from(&start));
            let example = pattern.example_from(&start);
            assert!(!is_match || example.is_some());
            assert!(example.is_none_or(|it| it.starts_with(&start) && pattern.matches(&it)));
        }
    }
}
