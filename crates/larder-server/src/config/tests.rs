// SPDX-License-Identifier: Apache-2.0
//! Tests for configuration parsing, layering and documentation.

use std::{path::Path, time::Duration};

use larder_core::{ByteSize, Freshness};
use larder_mounts::Price;
use toml::Value;

use super::{Config, ConfigLayers, ConfigSource, reference};

fn problems(text: &str) -> String {
    let mut layers = ConfigLayers::with_defaults();
    layers.apply_text(Path::new("f.toml"), text).expect_err("the file is invalid").to_string()
}

fn accepted(text: &str) -> ConfigLayers {
    let mut layers = ConfigLayers::with_defaults();
    layers.apply_text(Path::new("f.toml"), text).expect("the file is valid");
    layers
}

#[test]
fn unknown_keys_report_file_line_and_a_suggestion() {
    let text = "[s3]\nlisten = \"127.0.0.1:1\"\nanonymos = true\n";
    assert_eq!(
        problems(text),
        "f.toml:3: unknown setting 'anonymos' in [s3]; did you mean 'anonymous'?"
    );
    let text = "[[mount]]\nname = \"a\"\nuri = \"s3://abc\"\n\n[[mount]]\nname = \"b\"\n\
                url = \"s3://abc\"\n";
    let message = problems(text);
    assert!(message.contains("f.toml:7: unknown setting 'url' in [[mount]]; did you mean 'uri'?"));
    assert!(message.starts_with("f.toml:5: this [[mount]] is missing uri (string)\n"), "{message}");
    assert!(problems("[mounts]\n").contains("did you mean 'mount'?"));
    assert!(problems("listen = \"x\"\n").contains("it belongs in [s3]"));
    assert!(problems("bandwidth = 1\n").contains("valid settings: state, memory_budget"));
}

#[test]
fn invalid_values_report_the_expected_form() {
    let message = problems("memory_budget = \"10 parsecs\"\n");
    assert!(message.starts_with("f.toml:1: memory_budget (size): "), "{message}");
    assert!(message.contains("64KiB"), "{message}");
    let message = problems("[[mount]]\nname = \"a\"\nuri = \"s3://abc\"\nfreshness = \"60\"\n");
    assert!(message.starts_with("f.toml:4: mount.freshness (duration"), "{message}");
    assert!(message.contains("immutable"), "{message}");
    let message = problems("[[mount]]\nname = \"a\"\nuri = \"s3://abc\"\nprice_per_gib = -0.09\n");
    assert!(message.starts_with("f.toml:4: mount.price_per_gib (price): "), "{message}");
    assert!(problems("[http]\nlisten = 9711\n").contains("http.listen (address:port): "));
    assert!(problems("[log]\nlevel = \"loud\"\n").contains("larder_worker=debug"));
    assert!(problems("mount = 1\n").contains("use [[mount]]"));
    assert!(problems("x = \n").starts_with("f.toml:1: "));
}

#[test]
fn paths_resolve_against_the_file_and_home() {
    let text = "state = \"~/state\"\n[s3]\ncredentials_files = [\"keys\", \"/etc/keys\"]\n\
                [[mount]]\nname = \"a\"\nuri = \"s3://abc\"\nprofile = \"~/me\"\n";
    let mut layers = ConfigLayers::with_defaults();
    layers.apply_text(Path::new("/srv/f.toml"), text).expect("the file is valid");
    let config = Config::from_layers(&layers).expect("each value was checked");
    assert_eq!(config.general.state, std::env::home_dir().map(|home| home.join("state")));
    let files = config.s3.credentials_files.expect("two files are configured");
    assert_eq!(files, [Path::new("/srv/keys"), Path::new("/etc/keys")]);
    assert_eq!(config.mount[0].profile.as_deref(), Some("~/me"), "a profile is not a path");
}

#[test]
fn later_layers_override_and_record_their_source() {
    let mut layers = accepted(
        "memory_budget = \"1GiB\"\n[s3]\nlisten = \"127.0.0.1:1\"\n\
         [[mount]]\nname = \"lake\"\nuri = \"s3://abc\"\nfreshness = \"5m\"\n\
         stale_if_error = \"1h\"\nprice_per_million_requests = 5\nprice_per_gib = 0.09\n",
    );
    layers.set("s3", "listen", "127.0.0.1:2", ConfigSource::Flag).expect("legal");
    let name = |name: &str| ("name", Value::from(name));
    layers
        .add("mount", vec![name("lake"), ("uri", "s3://def".into())], ConfigSource::Flag)
        .expect("ok");
    layers
        .add("mount", vec![name("sea"), ("uri", "s3://ghi".into())], ConfigSource::Flag)
        .expect("ok");
    let config = Config::from_layers(&layers).expect("legal");
    assert_eq!(config.general.memory_budget(), ByteSize(1 << 30));
    assert_eq!(config.s3.listen.0.port(), 2);
    assert_eq!(config.http.listen.0.port(), 9711);
    assert_eq!(config.mount.len(), 2);
    assert_eq!(config.mount[0].uri, "s3://def");
    let freshness = |at: usize| config.mount[at].freshness.map(|rule| rule.0);
    assert_eq!(freshness(0), Some(Freshness::MaxAge(Duration::from_secs(300))));
    assert_eq!(freshness(1), None);
    let prices = |at: usize| {
        let mount = &config.mount[at];
        (mount.price_per_million_requests, mount.price_per_gib)
    };
    assert_eq!(prices(0), (Some(Price(5.0)), Some(Price(0.09))));
    assert_eq!(prices(1), (None, None));
    let shown = layers.effective_settings();
    let source = |key: &str| {
        let found = shown.iter().find(|shown| shown.key == key);
        found.map(|shown| shown.source.clone()).expect("every key is shown")
    };
    assert_eq!(source("memory_budget"), "file, line 1");
    assert_eq!(source("s3.listen"), "flag");
    assert_eq!(source("http.listen"), "default");
    assert_eq!(source("mount[0].freshness"), "file, line 7");
    assert_eq!(source("mount[1].region"), "not set");
    assert!(layers.set("s3", "listen", "nowhere", ConfigSource::Flag).is_err());
}

#[test]
fn every_default_passes_its_own_check_and_everything_is_documented() {
    let mut count = 0;
    for section in Config::SECTIONS {
        assert!(!section.doc().is_empty(), "[{}] has no documentation", section.name);
        for field in section.fields {
            count += 1;
            assert!(!field.doc().is_empty(), "{} has no documentation", field.name);
            if let Some(default) = field.default {
                (field.check)(&default()).expect("defaults are valid");
            }
        }
    }
    assert!(
        count <= 110,
        "{count} settings; justify a new one with a measurement showing that a constant is not \
         enough"
    );
    assert!(reference().contains("| `listen` | address:port | `\"127.0.0.1:9710\"` |"));
}
