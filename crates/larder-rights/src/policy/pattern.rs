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
        text.strip_prefix(&self.start).is_some_and(|rest| matches(&self.rest, rest.chars()))
    }

    /// Matches ignoring ASCII case. The pattern must be lowercase.
    pub(crate) fn matches_any_case(&self, text: &str) -> bool {
        text.split_at_checked(self.start.len()).is_some_and(|(start, rest)| {
            let rest = rest.chars().map(|character| character.to_ascii_lowercase());
            start.eq_ignore_ascii_case(&self.start) && matches(&self.rest, rest)
        })
    }

    /// Returns whether the pattern is guaranteed to match every text that starts with `start`.
    pub(crate) fn matches_all_from(&self, start: &str) -> bool {
        self.rest.last() == Some(&PatternToken::Any) && self.matches(start)
    }

    /// Returns whether the pattern matches at least one text that starts with `start`.
    pub(crate) fn matches_some_from(&self, start: &str) -> bool {
        let mut tokens =
            self.start.chars().map(PatternToken::Literal).chain(self.rest.iter().copied());
        for character in start.chars() {
            match tokens.next() {
                Some(PatternToken::Any) => return true,
                Some(token) if token.accepts(character) => {}
                _ => return false,
            }
        }
        true
    }

    /// Returns an example string that matches the pattern and starts with `start`, if one exists. A
    /// trailing `*` expands to nothing.
    pub(super) fn example_from(&self, start: &str) -> Option<String> {
        if !self.matches_some_from(start) {
            return None;
        }
        let tokens = self.start.chars().map(PatternToken::Literal).chain(self.rest.iter().copied());
        let tokens: Vec<_> = tokens.collect();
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
}

/// Matches `text` against a wildcard pattern. Backtracks only to the last `*`, so it runs in
/// O(pattern length × text length).
fn matches(mut tokens: &[PatternToken], mut text: impl Iterator<Item = char> + Clone) -> bool {
    let mut last_star = None;
    loop {
        match tokens {
            [PatternToken::Any] => return true,
            [PatternToken::Any, rest @ ..] => {
                (tokens, last_star) = (rest, Some((rest, text.clone())))
            }
            _ => match (tokens, text.next(), &mut last_star) {
                (_, None, _) => return tokens.is_empty(),
                ([token, rest @ ..], Some(character), _) if token.accepts(character) => {
                    tokens = rest
                }
                (_, _, None) => return false,
                (_, _, Some((remainder, from))) => {
                    from.next();
                    (tokens, text) = (*remainder, from.clone());
                }
            },
        }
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
            source in "[aü*?]{0,6}", start in "[aü]{0,3}", end in "[aü]{0,3}"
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
