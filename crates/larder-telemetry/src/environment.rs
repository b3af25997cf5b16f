// SPDX-License-Identifier: Apache-2.0
//! Reads the `OTEL_*` variables of the OpenTelemetry specification.
//!
//! As the specification prescribes, an empty variable counts as unset, and an unusable variable is
//! reported and replaced by its default. Unlike in an SDK, traces are off unless an endpoint or an
//! exporter is named. Warnings never repeat headers or endpoints, which may hold secrets.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use percent_encoding::percent_decode_str;

use crate::{
    collector::{CollectorSettings, Protocol},
    sampler::Sampler,
};

/// The highest value of a numeric variable. It bounds the queue's memory.
const NUMBER_MAX: u32 = 1_000_000;

/// How traces are sampled and exported.
pub(crate) struct TraceSettings {
    pub(crate) collector: CollectorSettings,
    pub(crate) sampler: Sampler,
    pub(crate) resource: BTreeMap<String, String>,
    /// How long a batch may wait to fill up.
    pub(crate) delay: Duration,
    /// The maximum number of requests waiting for export.
    pub(crate) queue_max: usize,
    /// The maximum number of requests in one export.
    pub(crate) batch_max: usize,
}

struct Variables<'a> {
    lookup: &'a dyn Fn(&str) -> Option<String>,
    warnings: Vec<String>,
}

impl TraceSettings {
    /// Returns the settings, or `None` if traces are off, and the warnings for the log.
    pub(crate) fn read(
        lookup: &dyn Fn(&str) -> Option<String>,
        node: &str,
    ) -> (Option<Self>, Vec<String>) {
        let mut variables = Variables { lookup, warnings: Vec::new() };
        (variables.settings(node), variables.warnings)
    }
}

impl Variables<'_> {
    fn settings(&mut self, node: &str) -> Option<TraceSettings> {
        if !self.is_enabled() {
            return None;
        }
        let protocol = match self.choice(&self.otlp("PROTOCOL"), &["http/protobuf", "grpc"]) {
            "grpc" => Protocol::Grpc,
            _ => Protocol::Http,
        };
        self.warn_of_unsupported();
        let collector = CollectorSettings {
            url: self.url(protocol)?,
            protocol,
            headers: self.headers(),
            ca_file: self.get(&self.otlp("CERTIFICATE")).map(PathBuf::from),
            timeout: Duration::from_millis(self.number(&self.otlp("TIMEOUT"), 10_000).into()),
        };
        Some(TraceSettings {
            collector,
            sampler: self.sampler(),
            resource: self.resource(node),
            delay: Duration::from_millis(self.number("OTEL_BSP_SCHEDULE_DELAY", 5_000).into()),
            queue_max: self.number("OTEL_BSP_MAX_QUEUE_SIZE", 2_048) as usize,
            batch_max: self.number("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", 512) as usize,
        })
    }

    fn is_enabled(&mut self) -> bool {
        if self.choice("OTEL_SDK_DISABLED", &["false", "true"]) == "true" {
            return false;
        }
        let Some(exporters) = self.get("OTEL_TRACES_EXPORTER") else {
            return self.get(&self.otlp("ENDPOINT")).is_some();
        };
        let exporters = exporters.to_ascii_lowercase();
        let exporters = Vec::from_iter(exporters.split(',').map(str::trim));
        for other in exporters.iter().filter(|name| !matches!(**name, "otlp" | "none")) {
            self.warnings.push(format!(
                "OTEL_TRACES_EXPORTER: {other:?} is not supported and gets no traces; use otlp or \
                 none"
            ));
        }
        exporters.contains(&"otlp")
    }

    fn warn_of_unsupported(&mut self) {
        self.choice(&self.otlp("COMPRESSION"), &["none"]);
        let client_certificate = self.otlp("CLIENT_CERTIFICATE");
        if self.get(&client_certificate).is_some() {
            self.warnings.push(format!(
                "{client_certificate} is not supported and is ignored; authenticate with \
                 OTEL_EXPORTER_OTLP_HEADERS"
            ));
        }
        if self.get("OTEL_PROPAGATORS").is_some_and(|names| !names.contains("tracecontext")) {
            let warning = "OTEL_PROPAGATORS is ignored; only tracecontext is supported";
            self.warnings.push(warning.to_owned());
        }
    }

    /// Returns the URL that exports are posted to, or for gRPC the server's.
    fn url(&mut self, protocol: Protocol) -> Option<Uri> {
        let name = self.otlp("ENDPOINT");
        let port = if protocol == Protocol::Grpc { 4317 } else { 4318 };
        let mut endpoint = self.get(&name).unwrap_or_else(|| format!("http://localhost:{port}"));
        if protocol == Protocol::Grpc && !endpoint.contains("://") {
            let is_insecure = self.choice(&self.otlp("INSECURE"), &["false", "true"]) == "true";
            endpoint.insert_str(0, if is_insecure { "http://" } else { "https://" });
        }
        let url = endpoint.parse::<Uri>().ok().and_then(|url| {
            let scheme = url.scheme_str().filter(|it| matches!(*it, "http" | "https"))?;
            let authority = url.authority()?;
            let host = url.host().filter(|it| !it.is_empty())?;
            // This rejects a user name, and a port that is not a number.
            let port = url.port().map(|port| format!(":{}", port.as_str())).unwrap_or_default();
            (authority.as_str() == format!("{host}{port}")).then_some(())?;
            let query = url.query().map(|query| format!("?{query}")).unwrap_or_default();
            let path = match protocol {
                Protocol::Grpc => String::new(),
                Protocol::Http if name.contains("TRACES") => format!("{}{query}", url.path()),
                Protocol::Http => format!("{}/v1/traces{query}", url.path().trim_end_matches('/')),
            };
            format!("{scheme}://{authority}{path}").parse().ok()
        });
        if url.is_none() {
            self.warnings.push(format!(
                "traces are disabled: {name} must be an http:// or https:// URL without a user \
                 name, such as http://collector:{port}"
            ));
        }
        url
    }

    fn headers(&mut self) -> HeaderMap {
        let variable = self.otlp("HEADERS");
        let mut headers = HeaderMap::new();
        for (name, value) in self.pairs(&variable) {
            match (HeaderName::try_from(name), HeaderValue::from_bytes(value.as_bytes())) {
                (Ok(name), Ok(mut value)) => {
                    value.set_sensitive(true);
                    headers.append(name, value);
                }
                _ => self.warnings.push(format!("{variable}: an invalid HTTP header is ignored")),
            }
        }
        headers
    }

    fn sampler(&mut self) -> Sampler {
        const SAMPLERS: [&str; 6] = [
            "parentbased_always_on",
            "parentbased_always_off",
            "parentbased_traceidratio",
            "always_on",
            "always_off",
            "traceidratio",
        ];
        let name = self.choice("OTEL_TRACES_SAMPLER", &SAMPLERS);
        let argument = self.get("OTEL_TRACES_SAMPLER_ARG").filter(|_| name.ends_with("ratio"));
        let ratio = match argument.map(|text| (text.parse::<f64>(), text)) {
            None if name.ends_with("off") => 0.0,
            None => 1.0,
            Some((Ok(ratio), _)) if (0.0..=1.0).contains(&ratio) => ratio,
            Some((_, text)) => {
                self.warnings.push(format!(
                    "OTEL_TRACES_SAMPLER_ARG: {text:?} is not a number from 0 to 1; using 1"
                ));
                1.0
            }
        };
        Sampler { is_parent_based: name.starts_with("parentbased"), ratio }
    }

    fn resource(&mut self, node: &str) -> BTreeMap<String, String> {
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let defaults = [
            ("service.name", "larder"),
            ("service.version", env!("CARGO_PKG_VERSION")),
            ("service.instance.id", node),
            ("host.name", &host),
        ];
        let mut resource =
            BTreeMap::from(defaults.map(|(key, it)| (key.to_owned(), it.to_owned())));
        resource.extend(self.pairs("OTEL_RESOURCE_ATTRIBUTES"));
        resource
            .extend(self.get("OTEL_SERVICE_NAME").map(|name| ("service.name".to_owned(), name)));
        resource
    }

    fn get(&self, name: &str) -> Option<String> {
        Some((self.lookup)(name)?.trim().to_owned()).filter(|value| !value.is_empty())
    }

    /// Returns the name of an exporter variable: that for traces if set, else the general one.
    fn otlp(&self, suffix: &str) -> String {
        let specific = format!("OTEL_EXPORTER_OTLP_TRACES_{suffix}");
        if self.get(&specific).is_some() {
            specific
        } else {
            format!("OTEL_EXPORTER_OTLP_{suffix}")
        }
    }

    /// Returns which of `supported` the variable names. The first is the default.
    fn choice(&mut self, name: &str, supported: &[&'static str]) -> &'static str {
        let default = supported[0];
        let Some(value) = self.get(name) else { return default };
        supported.iter().copied().find(|it| it.eq_ignore_ascii_case(&value)).unwrap_or_else(|| {
            let all = supported.join(", ");
            let warning =
                format!("{name}: {value:?} is not supported (only {all}); using {default}");
            self.warnings.push(warning);
            default
        })
    }

    fn number(&mut self, name: &str, default: u32) -> u32 {
        let Some(value) = self.get(name) else { return default };
        value.parse().ok().filter(|number| (1..=NUMBER_MAX).contains(number)).unwrap_or_else(|| {
            self.warnings.push(format!(
                "{name}: {value:?} is not a whole number from 1 to {NUMBER_MAX}; using {default}"
            ));
            default
        })
    }

    /// Parses `key=value,key=value`, in which both may be percent-encoded.
    fn pairs(&mut self, name: &str) -> Vec<(String, String)> {
        let decode = |text: &str| percent_decode_str(text.trim()).decode_utf8_lossy().into_owned();
        let list = self.get(name).unwrap_or_default();
        let mut pairs = Vec::new();
        for entry in list.split(',').filter(|entry| !entry.trim().is_empty()) {
            match entry.split_once('=').filter(|(key, _)| !key.trim().is_empty()) {
                Some((key, value)) => pairs.push((decode(key), decode(value))),
                None => {
                    self.warnings.push(format!("{name}: an entry that is not key=value is ignored"))
                }
            }
        }
        pairs
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads `NAME=value` words. `E_` stands for `EXPORTER_OTLP_`.
    fn read(variables: &str) -> (Option<TraceSettings>, Vec<String>) {
        let variables = variables.split(' ').filter_map(|word| word.split_once('='));
        let full = |name: &str| match name.strip_prefix("E_") {
            Some(rest) => format!("OTEL_EXPORTER_OTLP_{rest}"),
            None => format!("OTEL_{name}"),
        };
        let variables =
            BTreeMap::from_iter(variables.map(|(name, it)| (full(name), it.to_owned())));
        TraceSettings::read(&|name| variables.get(name).cloned(), "node")
    }

    #[test]
    fn endpoints_follow_the_specification() {
        for (variables, url) in [
            ("E_ENDPOINT=http://c:1", "http://c:1/v1/traces"),
            ("E_ENDPOINT=https://[::1]/otlp/ E_TRACES_ENDPOINT=", "https://[::1]/otlp/v1/traces"),
            ("E_ENDPOINT=http://c E_TRACES_ENDPOINT=http://d:2", "http://d:2/"),
            ("TRACES_EXPORTER=OTLP", "http://localhost:4318/v1/traces"),
            ("TRACES_EXPORTER=otlp E_PROTOCOL=grpc", "http://localhost:4317/"),
            ("E_ENDPOINT=c:1 E_TRACES_PROTOCOL=grpc", "https://c:1/"),
            ("E_ENDPOINT=c:1 E_PROTOCOL=grpc E_INSECURE=true", "http://c:1/"),
        ] {
            let (settings, warnings) = read(variables);
            assert_eq!(settings.unwrap().collector.url.to_string(), url);
            assert!(warnings.is_empty(), "{warnings:?}");
        }
    }

    #[test]
    fn traces_are_off_unless_asked_for() {
        for (variables, warnings) in [
            ("SERVICE_NAME=a E_ENDPOINT=", 0),
            ("E_ENDPOINT=http://c SDK_DISABLED=TRUE", 0),
            ("E_ENDPOINT=http://c TRACES_EXPORTER=none", 0),
            ("E_ENDPOINT=http://c TRACES_EXPORTER=zipkin", 1),
            ("E_ENDPOINT=c:4318", 1),
            ("E_ENDPOINT=http://c:99999", 1),
            ("E_ENDPOINT=http://user:secret@c", 1),
        ] {
            let (settings, found) = read(variables);
            assert_eq!((settings.is_some(), found.len()), (false, warnings), "{variables}");
            assert!(!found.concat().contains("secret"));
        }
    }

    #[test]
    fn unusable_values_are_named_and_replaced_by_defaults() {
        for wrong in [
            "E_PROTOCOL=http/json",
            "E_COMPRESSION=gzip",
            "E_TIMEOUT=10s",
            "E_HEADERS=secret",
            "E_HEADERS=a=secret%0A",
            "TRACES_SAMPLER=xray",
            "TRACES_SAMPLER_ARG=NaN TRACES_SAMPLER=traceidratio",
            "BSP_MAX_QUEUE_SIZE=0",
        ] {
            let (settings, warnings) = read(&format!("E_ENDPOINT=http://c {wrong}"));
            let name = wrong.trim_start_matches("E_").split('=').next().unwrap();
            assert!(matches!(&warnings[..], [it] if it.contains(name) && !it.contains("secret")));
            assert!(settings.unwrap().sampler.ratio >= 1.0);
        }
    }

    #[test]
    fn samplers_are_chosen_by_name() {
        for (variables, is_parent_based, ratio) in [
            ("TRACES_SAMPLER_ARG=0.5", true, 1.0),
            ("TRACES_SAMPLER=always_off", false, 0.0),
            ("TRACES_SAMPLER=traceidratio", false, 1.0),
            ("TRACES_SAMPLER=parentbased_traceidratio TRACES_SAMPLER_ARG=0.25", true, 0.25),
        ] {
            let settings = read(&format!("E_ENDPOINT=http://c {variables}")).0.unwrap();
            assert_eq!(settings.sampler, Sampler { is_parent_based, ratio }, "{variables}");
        }
    }

    #[test]
    fn lists_are_decoded_and_the_specific_variable_wins() {
        let (settings, _) = read(
            "E_ENDPOINT=http://c E_HEADERS=a=general E_TRACES_HEADERS=b=x%20y=,c=z SERVICE_NAME=s \
             RESOURCE_ATTRIBUTES=service.name=r,host.name=h%2C1",
        );
        let TraceSettings { collector: CollectorSettings { headers, .. }, resource, .. } =
            settings.unwrap();
        assert!(headers.len() == 2 && headers["b"] == "x y=" && headers["b"].is_sensitive());
        let values = ["service.name", "host.name", "service.instance.id"].map(|it| &resource[it]);
        assert_eq!(values, ["s", "h,1", "node"]);
    }
}
