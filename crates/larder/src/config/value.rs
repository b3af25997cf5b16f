// SPDX-License-Identifier: Apache-2.0
//! Parsers for setting values: addresses, freshness rules, prices and log levels.

use std::{fmt, net::SocketAddr, str::FromStr};

use larder_core::{Error, Freshness, MountName};
use larder_settings::{HumanDuration, parsed_setting_types, setting_types};
use larder_worker::RulePath;
use serde::{Deserialize, Deserializer, de};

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

/// The freshness rule of a mount: a duration, `immutable` or `always`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FreshnessSetting(pub(crate) Freshness);

impl FromStr for FreshnessSetting {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        match text.trim() {
            "immutable" => Ok(Self(Freshness::Immutable)),
            "always" => Ok(Self(Freshness::Always)),
            other => {
                let wrong = |error: Error| {
                    Error::invalid(format!("{}; or 'immutable', or 'always'", error.message()))
                };
                let HumanDuration(age) = other.parse().map_err(wrong)?;
                Ok(Self(Freshness::MaxAge(age)))
            }
        }
    }
}

/// A mount name, or `*` for one mount per bucket of a store.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MountSelector {
    One(MountName),
    AllBuckets,
}

impl FromStr for MountSelector {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        if text == "*" { Ok(Self::AllBuckets) } else { MountName::new(text).map(Self::One) }
    }
}

impl fmt::Display for MountSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::One(name) => name.fmt(f),
            Self::AllBuckets => f.write_str("*"),
        }
    }
}

/// A price in any currency, such as `0.09` or `5`.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Price(pub(crate) f64);

impl<'de> Deserialize<'de> for Price {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let price = f64::deserialize(deserializer)?;
        if price.is_finite() && price >= 0.0 {
            return Ok(Self(price));
        }
        Err(de::Error::custom(format!("{price} is not a price; expected a non-negative number")))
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

/// How named keys are authorized on a mount.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Authorize {
    Policy,
    Store,
}

/// How the files of tables are recognized under a rule's path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum TableSetting {
    Auto,
    Iceberg,
    Delta,
    None,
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
    Authorize => "`policy` or `store`",
    Price => "price",
    TableSetting => "`auto`, `iceberg`, `delta` or `none`",
    crate::max_delete::MaxDelete => "percentage or count",
}

parsed_setting_types! {
    Listen => "address:port", "an address in quotes, such as \"127.0.0.1:9710\"";
    FreshnessSetting => "duration, `immutable` or `always`",
        "a duration in quotes such as \"60s\", \"immutable\" or \"always\"";
    MountSelector => "mount name", "a mount name in quotes, such as \"lake\"";
    Prefix => "path", "a path in quotes, such as \"/lake/hot\"";
    LogLevel => "`error`, `warn`, `info`, `debug`, `trace` or a filter", "a log level in quotes";
    LogFormat => "`text` or `json`", "\"text\" or \"json\"";
}
