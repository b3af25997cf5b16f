// SPDX-License-Identifier: Apache-2.0
//! Parses and validates the single settings that `larder mount` changes. Such a setting is sent to
//! every node, so a value that looks like a secret is rejected, and is not quoted in the error.

use std::path::absolute;

use larder_core::{Error, Result};
use larder_settings::{Field, nearest};
use toml::Value;

use crate::settings::SECTION;

/// Parts of the names under which other programs take secrets.
const SECRET_WORDS: [&str; 5] = ["secret", "password", "token", "key", "sas"];
const SECRET_REMEDY: &str = "a mount never holds secrets; put them in each node's environment, or \
                             in a file on each node and set credentials_file";

/// Parses `KEY=VALUE`. The value is a TOML value, except that a string needs no quotes. A relative
/// path is resolved against the working directory.
///
/// Fails with `Invalid` if the setting is unknown, or the value is not valid for it.
pub fn parse_mount_setting(argument: &str) -> Result<(String, Value)> {
    let (name, text) = argument
        .split_once('=')
        .ok_or_else(|| Error::invalid("--set expects KEY=VALUE, such as --set freshness=10m"))?;
    let field = field(name)?;
    let value = match text.parse::<Value>() {
        Ok(value) if (field.check)(&value).is_ok() => value,
        _ => Value::from(text),
    };
    let path = value.as_str().filter(|_| field.is_path).and_then(|path| absolute(path).ok());
    let value = path.and_then(|path| path.to_str().map(Value::from)).unwrap_or(value);
    check_mount_setting(name, Some(&value))?;
    Ok((name.to_owned(), value))
}

/// Checks that the setting `name` may get `value`, or be unset if that is `None`.
///
/// Fails with `Invalid` if it may not.
pub(crate) fn check_mount_setting(name: &str, value: Option<&Value>) -> Result<()> {
    let field = field(name)?;
    let Some(value) = value else {
        return match field.required {
            true => Err(Error::invalid(format!("a mount's {name} cannot be unset"))),
            false => Ok(()),
        };
    };
    if matches!(name, "uri" | "endpoint") && value.as_str().is_some_and(has_credentials) {
        return Err(Error::invalid(format!(
            "the {name} contains a password or a query string; {SECRET_REMEDY}"
        )));
    }
    if name == "write_headers" && value.to_string().to_lowercase().contains("-customer-") {
        return Err(Error::invalid("write_headers cannot hold a customer-provided encryption key"));
    }
    (field.check)(value)
        .map_err(|error| Error::invalid(format!("{name} ({}): {error}", field.type_name)))
}

fn field(name: &str) -> Result<&'static Field> {
    if name == "name" {
        return Err(Error::invalid("a mount cannot be renamed; add another and remove this one"));
    }
    SECTION.field(name).ok_or_else(|| {
        let hint = match nearest(name, SECTION.fields.iter().map(|field| field.name)) {
            Some(near) => format!("did you mean '{near}'?"),
            None if SECRET_WORDS.iter().any(|it| name.to_lowercase().contains(it)) => {
                SECRET_REMEDY.to_owned()
            }
            None => "`larder config docs` lists the settings under [[mount]]".to_owned(),
        };
        Error::invalid(format!("unknown mount setting '{name}'; {hint}"))
    })
}

/// Returns whether a URI has a password, a token as the user of a web address, or a query string,
/// which is where signed URLs carry their signature.
fn has_credentials(uri: &str) -> bool {
    let (scheme, rest) = uri.split_once("://").unwrap_or(("http", uri));
    let authority = rest.split('/').next().unwrap_or_default();
    // A secret may contain slashes, so the `@` may come after the first one.
    let user = authority.split('@').next().unwrap_or_default();
    let has_password = user.contains(':') && rest.contains('@') && !has_port(authority);
    match scheme {
        "file" => false,
        "s3" => has_password || authority.contains('@'),
        "http" | "https" => has_password || authority.contains('@') || rest.contains('?'),
        _ => has_password || rest.contains('?'),
    }
}

fn has_port(authority: &str) -> bool {
    !authority.contains('@')
        && authority.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok())
}
