// SPDX-License-Identifier: Apache-2.0
//! Parsers for setting values: durations with units, freshness rules, prices and log levels.

use std::{fmt, net::SocketAddr, str::FromStr, time::Duration};

use larder_core::{Error, Freshness, MountName};
use larder_worker::RulePath;
use serde::{Deserialize, Deserializer, de};

/// A duration: `60s`, `5m`, `1h`, `2d`, `250ms`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HumanDuration(pub(crate) Duration);

/// Duration units and their length in milliseconds.
const UNITS: [(&str, u64); 5] =
    [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];

impl FromStr for HumanDuration {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let wrong = || {
            Error::invalid(format!(
                "'{text}' is not a duration; expected a whole number with a unit, such as 250ms, \
                 60s, 5m, 1h or 2d"
            ))
        };
        let trimmed = text.trim();
        let digits = trimmed.find(|c: char| !c.is_ascii_digit()).ok_or_else(wrong)?;
        let (number, unit) = trimmed.split_at(digits);
        let number: u64 = number.parse().map_err(|_| wrong())?;
        let known = UNITS.iter().find(|(name, _)| *name == unit.trim());
        let millis = number.checked_mul(known.ok_or_else(wrong)?.1).ok_or_else(wrong)?;
        Ok(Self(Duration::from_millis(millis)))
    }
}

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

/// Deserializes a string through `FromStr`, preserving that implementation's error message.
struct FromStrVisitor<T>(std::marker::PhantomData<T>, &'static str);

impl<T: FromStr<Err = Error>> de::Visitor<'_> for FromStrVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.1)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<T, E> {
        text.parse().map_err(|error: Error| E::custom(error.message()))
    }
}

/// Implements `Deserialize` through `FromStr` for each `Type: "expected value"` entry.
macro_rules! deserialize_by_from_str {
    ($($kind:ident: $expected:literal),* $(,)?) => {
        $(impl<'de> Deserialize<'de> for $kind {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                deserializer.deserialize_str(FromStrVisitor(std::marker::PhantomData, $expected))
            }
        })*
    };
}

deserialize_by_from_str! {
    Listen: "an address in quotes, such as \"127.0.0.1:9710\"",
    HumanDuration: "a duration in quotes, such as \"60s\"",
    FreshnessSetting: "a duration in quotes such as \"60s\", \"immutable\" or \"always\"",
    MountSelector: "a mount name in quotes, such as \"lake\"",
    Prefix: "a path in quotes, such as \"/lake/hot\"",
    LogLevel: "a log level in quotes",
    LogFormat: "\"text\" or \"json\"",
}
