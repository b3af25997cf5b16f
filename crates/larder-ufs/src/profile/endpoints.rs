// SPDX-License-Identifier: Apache-2.0
//! The endpoint of an AWS service: the one that the user has configured, or else Amazon's.

use super::{Profile, ini};
use crate::{environment::Environment, settings::EndpointVariant};

/// The region that stands for the global endpoint of STS.
pub(crate) const GLOBAL_REGION: &str = "aws-global";

/// The partitions that have their own domains: region prefix, domain, and dual-stack domain.
const PARTITIONS: [(&str, &str, &str); 6] = [
    ("cn-", "amazonaws.com.cn", "api.amazonwebservices.com.cn"),
    ("eusc-", "amazonaws.eu", "api.amazonwebservices.eu"),
    ("us-iso-", "c2s.ic.gov", "api.aws.ic.gov"),
    ("us-isob-", "sc2s.sgov.gov", "api.aws.scloud"),
    ("eu-isoe-", "cloud.adc-e.uk", "api.cloud-aws.adc-e.uk"),
    ("us-isof-", "csp.hci.ic.gov", "api.aws.hci.ic.gov"),
];
const GOVERNMENT: &str = "us-gov-";

impl Profile {
    /// Returns the endpoint that is configured for `service`, such as `s3` or `sso_oidc`.
    pub(crate) fn endpoint<'a>(
        &'a self,
        environment: &'a Environment,
        service: &str,
    ) -> Option<&'a str> {
        let variable = format!("AWS_ENDPOINT_URL_{}", service.to_ascii_uppercase());
        let special = self.services.as_ref().and_then(|services| services.get(service));
        let endpoint = environment
            .first(&[&variable, "AWS_ENDPOINT_URL"])
            .or_else(|| special.and_then(|it| ini::nested_value(it, "endpoint_url")))
            .or_else(|| self.get("endpoint_url"));
        endpoint.filter(|_| !self.is_enabled(environment, "ignore_configured_endpoint_urls"))
    }

    /// Returns the URL of `service`, without a trailing slash.
    pub(crate) fn service_url(
        &self,
        environment: &Environment,
        service: &str,
        region: &str,
        variant: EndpointVariant,
    ) -> String {
        match self.endpoint(environment, service) {
            Some(url) => url.trim_end_matches('/').to_owned(),
            None => format!("https://{}", amazon_host(service, region, variant)),
        }
    }

    pub(super) fn variant(&self, environment: &Environment) -> EndpointVariant {
        const DUAL_STACK: &str = "use_dualstack_endpoint";
        let for_s3 = self.values.get("s3").and_then(|it| ini::nested_value(it, DUAL_STACK));
        EndpointVariant {
            is_fips: self.is_enabled(environment, "use_fips_endpoint"),
            is_dual_stack: self.is_enabled(environment, DUAL_STACK) || for_s3.is_some_and(is_true),
        }
    }

    fn is_enabled(&self, environment: &Environment, name: &str) -> bool {
        self.setting(environment, name).is_some_and(is_true)
    }
}

fn is_true(value: &str) -> bool {
    value.eq_ignore_ascii_case("true")
}

/// Returns whether the global endpoint of STS issues credentials for `region`.
pub(crate) fn has_global_sts(region: &str) -> bool {
    !region.starts_with(GOVERNMENT)
        && !PARTITIONS.iter().any(|(prefix, ..)| region.starts_with(prefix))
}

pub(crate) fn amazon_host(service: &str, region: &str, variant: EndpointVariant) -> String {
    let EndpointVariant { is_fips, is_dual_stack } = variant;
    let region = match region {
        GLOBAL_REGION if !is_fips && !is_dual_stack => return format!("{service}.amazonaws.com"),
        GLOBAL_REGION => "us-east-1",
        region => region,
    };
    let partition = PARTITIONS.into_iter().find(|(prefix, ..)| region.starts_with(prefix));
    let (_, domain, dual_stack_domain) = partition.unwrap_or(("", "amazonaws.com", "api.aws"));
    // In GovCloud the usual endpoints of the services for credentials comply already.
    let complies = service != "s3" && !is_dual_stack && region.starts_with(GOVERNMENT);
    let fips = if is_fips && !complies { "-fips" } else { "" };
    let name = match service {
        "sso" => "portal.sso",
        "sso_oidc" => "oidc",
        other => other,
    };
    match (service, is_dual_stack) {
        (_, false) => format!("{name}{fips}.{region}.{domain}"),
        ("s3", true) => format!("s3{fips}.dualstack.{region}.{domain}"),
        (_, true) => format!("{name}{fips}.{region}.{dual_stack_domain}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hosts are those that botocore chooses.
    #[test]
    fn variants_have_the_hosts_of_the_aws_tools() {
        for (service, region, fips, dual_stack, host) in [
            ("s3", "us-east-2", "true", "", "s3-fips.us-east-2.amazonaws.com"),
            (
                "s3",
                "us-gov-west-1",
                "TRUE",
                "true",
                "s3-fips.dualstack.us-gov-west-1.amazonaws.com",
            ),
            ("s3", "cn-north-1", "false", "true", "s3.dualstack.cn-north-1.amazonaws.com.cn"),
            ("sts", "us-east-2", "true", "", "sts-fips.us-east-2.amazonaws.com"),
            ("sts", "us-gov-west-1", "true", "", "sts.us-gov-west-1.amazonaws.com"),
            ("sts", "eu-west-1", "", "true", "sts.eu-west-1.api.aws"),
            ("sts", GLOBAL_REGION, "", "", "sts.amazonaws.com"),
            ("sso", "eu-west-1", "", "", "portal.sso.eu-west-1.amazonaws.com"),
            ("sso_oidc", "us-east-1", "true", "", "oidc-fips.us-east-1.amazonaws.com"),
        ] {
            let variables =
                [("AWS_USE_FIPS_ENDPOINT", fips), ("AWS_USE_DUALSTACK_ENDPOINT", dual_stack)];
            let profile = Profile::default();
            let environment = Environment::fixed(variables);
            let url =
                profile.service_url(&environment, service, region, profile.variant(&environment));
            assert_eq!(url, format!("https://{host}"));
        }
    }
}
