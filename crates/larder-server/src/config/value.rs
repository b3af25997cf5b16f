// SPDX-License-Identifier: Apache-2.0
//! Parsers for setting values: addresses, rule paths, log levels and log formats.

use std::{
    net::{SocketAddr, ToSocketAddrs},
    str::FromStr,
};

use larder_core::Error;
use larder_settings::{parsed_setting_types, setting_types};
use larder_worker::RulePath;

/// A listen address, given as an IP address or a host name with a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Listen(pub SocketAddr);

impl FromStr for Listen {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        if let Ok(address) = text.trim().parse() {
            return Ok(Self(address));
        }
        let parts = text.trim().split_once(':');
        let parts = parts.and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
        // A resolver would take `10.1` for 10.0.0.1.
        let is_name = |host: &str| host.contains(|it: char| it.is_ascii_alphabetic());
        match parts {
            Some((host, port)) if is_name(host) => resolve(host, port).map(Self),
            _ => Err(Error::invalid(format!(
                "'{text}' is not an IP address or host name with a port; use 127.0.0.1:PORT for \
                 this machine only, or 0.0.0.0:PORT to listen on all interfaces"
            ))),
        }
    }
}

/// Returns the address of `host` that other machines are most likely to use.
fn resolve(host: &str, port: u16) -> Result<SocketAddr, Error> {
    let addresses = (host, port).to_socket_addrs().into_iter().flatten();
    let best = addresses.min_by_key(|it| (it.ip().is_loopback(), it.is_ipv6(), *it));
    match best {
        None => Err(Error::invalid(format!(
            "the host name '{host}' does not resolve; use a name or an IP address of this machine"
        ))),
        // Debian's /etc/hosts gives the machine's own name the address 127.0.1.1.
        Some(address) if address.ip().is_loopback() && !host.contains("localhost") => {
            Err(Error::invalid(format!(
                "'{host}' resolves to {} here, which other machines cannot reach; listen on \
                 0.0.0.0:{port}, and in a cluster add --peer-advertise {host}:PORT",
                address.ip()
            )))
        }
        Some(address) => Ok(address),
    }
}

/// The Larder path that a rule applies to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Prefix(pub RulePath);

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
pub enum LogFormat {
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
