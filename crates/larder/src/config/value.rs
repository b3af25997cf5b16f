// SPDX-License-Identifier: Apache-2.0
//! Parsers for setting values: addresses, rule paths, log levels and log formats.

use std::{net::SocketAddr, str::FromStr};

use larder_core::Error;
use larder_settings::{parsed_setting_types, setting_types};
use larder_worker::RulePath;

/// A listen address: an IP address and a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Listen(pub(crate) SocketAddr);

impl FromStr for Listen {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        text.trim().parse().map(Self).map_err(|_| {
            Error::invalid(format!(
                "'{text}' is not an IP address with a port; use 127.0.0.1:9710, for example, or \
                 0.0.0.0:9710 to listen on all interfaces"
            ))
        })
    }
}

/// The Larder path that a rule applies to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Prefix(pub(crate) RulePath);

impl FromStr for Prefix {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        text.parse().map(Self)
    }
}

/// A log level or a `tracing` filter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LogLevel(pub(crate) String);

impl FromStr for LogLevel {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let levels = ["error", "warn", "info", "debug", "trace", "off"];
        let directive = |part: &str| levels.contains(&part.rsplit('=').next().unwrap_or(part));
        if !text.split(',').all(|part| directive(part.trim())) {
            return Err(Error::invalid(format!(
                "'{text}' is not a log level; use error, warn, info, debug, trace or a filter \
                 such as info,larder_worker=debug"
            )));
        }
        Ok(Self(text.to_owned()))
    }
}

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per event.
    Json,
}

impl FromStr for LogFormat {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        match text {
            "text" => Ok(Self::Text),
            "json" => Ok(Self::Json),
            _ => Err(Error::invalid(format!("'{text}' is not a log format; use text or json"))),
        }
    }
}

setting_types! {
    crate::max_delete::MaxDelete => "percentage or count",
}

parsed_setting_types! {
    Listen => "address:port", "an address in quotes, such as \"127.0.0.1:9710\"";
    Prefix => "path", "a path in quotes, such as \"/lake/hot\"";
    LogLevel => "`error`, `warn`, `info`, `debug`, `trace` or a filter", "a log level in quotes";
    LogFormat => "`text` or `json`", "\"text\" or \"json\"";
}
