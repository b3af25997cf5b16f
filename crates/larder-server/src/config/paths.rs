// SPDX-License-Identifier: Apache-2.0
//! Resolves the local paths in a configuration file, a flag or a mount option.
//!
//! `~/` is the user's home, `$NAME` and `${NAME}` are environment variables, and a relative path in
//! a file is relative to the file's directory, not to the working directory.

use std::{
    env,
    path::{self, Path, PathBuf},
};

use larder_core::{Error, Result};
use toml::Value;

use crate::output;

/// Resolves the path in a flag or a mount option, in which no shell may have expanded anything. An
/// absolute path stays as it is, so resolving it again changes nothing.
///
/// Fails if it has a variable without a value.
pub fn absolute_path(text: &str) -> Result<String> {
    if text.starts_with('/') {
        return Ok(text.to_owned());
    }
    let invalid = |why: String| Error::invalid(format!("path '{text}': {why}"));
    let expanded = expand(text, variable).map_err(|it| invalid(format!("${it} is not set")))?;
    let path = match expanded.strip_prefix("~/") {
        Some(rest) => env::home_dir().ok_or_else(|| invalid("there is no home".into()))?.join(rest),
        None => path::absolute(expanded).map_err(|error| invalid(error.to_string()))?,
    };
    path_to_str(&path).map(str::to_owned)
}

/// Fails if `path` can't be a value of the configuration.
pub(crate) fn path_to_str(path: &Path) -> Result<&str> {
    path.to_str().ok_or_else(|| {
        Error::invalid(format!("path {} is not valid UTF-8; choose another", path.display()))
    })
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|it| !it.is_empty())
}

/// Resolves the paths in a value of the configuration file `file`.
pub(crate) fn resolve_paths(file: &Path, value: &Value) -> Value {
    match value {
        Value::String(text) => {
            Value::String(resolve(file, text).to_str().unwrap_or(text).to_owned())
        }
        Value::Array(values) => {
            Value::Array(values.iter().map(|value| resolve_paths(file, value)).collect())
        }
        other => other.clone(),
    }
}

fn resolve(file: &Path, text: &str) -> PathBuf {
    let literal = anchor(file, text);
    let reason = match expand(text, variable) {
        Ok(expanded) if expanded == text => return literal,
        // Releases up to 0.4.0 expand nothing, so this directory may hold pending uploads.
        Ok(_) if literal.exists() => format!("{} exists", literal.display()),
        Ok(expanded) => return anchor(file, &expanded),
        Err(unset) => format!("${unset} is not set"),
    };
    output::warning(format!("{}: '{text}' is taken literally, because {reason}", file.display()));
    literal
}

/// Makes `text` absolute, so that the result does not depend on how the configuration file was
/// specified. This matters because a cache's persisted state is keyed by the cache's path.
fn anchor(file: &Path, text: &str) -> PathBuf {
    let home = text.strip_prefix("~/").and_then(|rest| Some(env::home_dir()?.join(rest)));
    let file = path::absolute(file).unwrap_or_else(|_| file.to_owned());
    home.unwrap_or_else(|| file.parent().unwrap_or(Path::new("")).join(text))
}

/// Replaces the variables in `text`.
///
/// Fails with the name of one that has no value.
fn expand(text: &str, value_of: impl Fn(&str) -> Option<String>) -> Result<String, &str> {
    let mut expanded = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('$') {
        expanded.push_str(before);
        rest = after;
        match split_variable(after) {
            Some((name, tail)) => {
                expanded.push_str(&value_of(name).ok_or(name)?);
                rest = tail;
            }
            None => expanded.push('$'),
        }
    }
    Ok(expanded + rest)
}

/// Splits the text after a `$` into the name of a variable and what follows it.
fn split_variable(text: &str) -> Option<(&str, &str)> {
    let is_in_name = |it: char| it.is_ascii_alphanumeric() || it == '_';
    let (name, rest) = match text.strip_prefix('{') {
        Some(braced) => braced.split_once('}')?,
        None => text.split_at(text.find(|it| !is_in_name(it)).unwrap_or(text.len())),
    };
    let has_valid_start = name.starts_with(|it: char| !it.is_ascii_digit());
    (has_valid_start && name.chars().all(is_in_name)).then_some((name, rest))
}

#[cfg(test)]
mod tests {
    use super::expand;

    #[test]
    fn variables_are_expanded_as_in_a_shell() {
        let expand = |text| expand(text, |name| (name == "TMPDIR").then(|| "/t$x".to_owned()));
        assert_eq!(expand("$TMPDIR/cache").as_deref(), Ok("/t$x/cache"));
        assert_eq!(expand("a${TMPDIR}b$TMPDIR").as_deref(), Ok("a/t$xb/t$x"));
        assert_eq!(expand("c$/a$1/${}/${x/$").as_deref(), Ok("c$/a$1/${}/${x/$"));
        assert_eq!(expand("$TMPDIR/$USER_ID/cache"), Err("USER_ID"));
    }
}
