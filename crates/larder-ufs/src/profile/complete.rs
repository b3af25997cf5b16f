// SPDX-License-Identifier: Apache-2.0
//! Fills in a mount's unset S3 settings from the environment and the AWS profile.

use std::path::PathBuf;

use super::{Profile, ProfileFiles, ini::nested_value, selected_name};
use crate::{
    environment::Environment,
    settings::{Addressing, S3Config},
};

impl S3Config {
    /// Returns these settings with unset values taken from `environment` and the AWS profile.
    #[must_use]
    pub fn completed_from(&self, environment: &Environment) -> Self {
        let or = |set: &Option<String>, names: &[&str]| {
            set.clone().or_else(|| environment.first(names).map(str::to_owned))
        };
        let name = selected_name(self, environment).unwrap_or("default");
        let profile = Profile::read(name, &ProfileFiles::from_environment(environment));
        let endpoint = self.endpoint.as_deref().or_else(|| profile.endpoint(environment, "s3"));
        let region = or(&self.region, &["AWS_REGION", "AWS_DEFAULT_REGION"]);
        let ca_file = profile.setting(environment, "ca_bundle").map(PathBuf::from);
        // The profile's style is meant for its own endpoint.
        let s3 = profile.values.get("s3").filter(|_| self.endpoint.is_none());
        let addressing =
            match (self.addressing, s3.and_then(|it| nested_value(it, "addressing_style"))) {
                (Addressing::Auto, Some("path")) => Addressing::Path,
                (Addressing::Auto, Some("virtual")) => Addressing::Virtual,
                (set, _) => set,
            };
        Self {
            endpoint: endpoint.map(str::to_owned),
            addressing,
            variant: profile.variant(environment),
            region: region.or_else(|| profile.get("region").map(str::to_owned)),
            ca_file: self.ca_file.clone().or(ca_file),
            ..self.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn environment_fills_unset_values() {
        let environment = Environment::fixed([
            ("AWS_ENDPOINT_URL", "http://general"),
            ("AWS_ENDPOINT_URL_S3", "http://special"),
            ("AWS_REGION", ""),
            ("AWS_DEFAULT_REGION", "eu-west-1"),
            ("AWS_CA_BUNDLE", "/ca.pem"),
        ]);
        let filled = S3Config::default().completed_from(&environment);
        assert_eq!(filled.endpoint.as_deref(), Some("http://special"));
        assert_eq!(filled.region.as_deref(), Some("eu-west-1"));
        assert_eq!(filled.ca_file, Some("/ca.pem".into()));
        let set = S3Config { region: Some("us-west-2".into()), ..S3Config::default() };
        assert_eq!(set.completed_from(&environment).region.as_deref(), Some("us-west-2"));
        let secret = Environment::fixed([("AWS_SECRET_ACCESS_KEY", "hunter2")]);
        assert!(!format!("{secret:?}").contains("hunter2"));
    }

    #[test]
    fn profile_has_lowest_precedence() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("config");
        let text = "[default]\nregion = eu-west-1\n\
                    [profile work]\nregion = eu-west-2\nendpoint_url = http://work\n";
        std::fs::write(&file, text).expect("written");
        let file = file.to_str().expect("UTF-8");
        let fill = |settings: &S3Config, more: (&str, &str)| {
            let environment = Environment::fixed([("AWS_CONFIG_FILE", file), more]);
            let filled = settings.completed_from(&environment);
            (filled.region.unwrap_or_default(), filled.endpoint)
        };
        let plain = S3Config::default();
        let work = Some("http://work".to_owned());
        assert_eq!(fill(&plain, ("", "")), ("eu-west-1".into(), None));
        assert_eq!(fill(&plain, ("AWS_PROFILE", "work")), ("eu-west-2".into(), work.clone()));
        let named = S3Config { profile: Some("work".into()), ..S3Config::default() };
        assert_eq!(fill(&named, ("AWS_REGION", "us-west-1")), ("us-west-1".into(), work));
        let set = S3Config { endpoint: Some("http://set".into()), ..named };
        assert_eq!(fill(&set, ("", "")).1.as_deref(), Some("http://set"));
    }

    #[test]
    fn profile_names_the_authorities_and_the_addressing_style() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let text = "[default]\nca_bundle = /ca.pem\ns3 =\n  addressing_style = virtual\n";
        std::fs::write(&file, text).expect("written");
        let environment =
            Environment::fixed([("AWS_CONFIG_FILE", file.path().to_str().expect("UTF-8"))]);
        let filled = S3Config::default().completed_from(&environment);
        assert_eq!(
            (filled.ca_file, filled.addressing),
            (Some("/ca.pem".into()), Addressing::Virtual)
        );
    }
}
