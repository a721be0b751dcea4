//! The clouds whose registries the cache nodes can log in to, and the names of those registries.

use std::fmt;

use oci::SourceHost;

/// The domains of ECR's registries: with IPv4 only, dual-stack, and those of the isolated partitions.
const ECR_DOMAINS: [&str; 9] = [
    "amazonaws.com",
    "amazonaws.com.cn",
    "amazonaws.eu",
    "on.aws",
    "on.amazonwebservices.com.cn",
    "c2s.ic.gov",
    "sc2s.sgov.gov",
    "cloud.adc-e.uk",
    "csp.hci.ic.gov",
];
/// The ends of the names of Artifact Registry and ACR. Only the provider can create such names.
const SUFFIXES: [(&str, Cloud); 5] = [
    (".pkg.dev", Cloud::Gcp),
    (".gcr.io", Cloud::Gcp),
    (".azurecr.io", Cloud::Azure),
    (".azurecr.cn", Cloud::Azure),
    (".azurecr.us", Cloud::Azure),
];
const ACCOUNT_DIGITS: usize = 12;

/// A cloud that issues tokens for its registries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cloud {
    /// Amazon's Elastic Container Registry.
    Aws,
    /// Google's Artifact Registry.
    Gcp,
    /// Azure Container Registry.
    Azure,
}

impl Cloud {
    /// Returns the cloud with this name in a configuration.
    pub fn named(name: &str) -> Option<Self> {
        let all = [Self::Aws, Self::Gcp, Self::Azure];
        all.into_iter().find(|cloud| cloud.to_string() == name)
    }

    /// Returns the cloud that operates the registry `host`, if its name proves that.
    pub fn of(host: &SourceHost) -> Option<Self> {
        if EcrHost::parse(host).is_some_and(|ecr| ECR_DOMAINS.contains(&ecr.domain)) {
            return Some(Self::Aws);
        }
        let name = format!(".{}", host.host());
        let known = SUFFIXES.iter().find(|(suffix, _)| name.ends_with(suffix));
        known.map(|(_, cloud)| *cloud)
    }
}

impl fmt::Display for Cloud {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Aws => "aws",
            Self::Gcp => "gcp",
            Self::Azure => "azure",
        })
    }
}

/// A host of the form `ACCOUNT.dkr.ecr.REGION.DOMAIN`. Only [`Cloud::of`] checks that the domain is Amazon's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EcrHost<'a> {
    /// The region, such as `eu-west-1`.
    pub region: &'a str,
    /// Whether the host has `ecr-fips` for `ecr`.
    pub is_fips: bool,
    /// Whether the host has `dkr-ecr` for `dkr.ecr`, and so also has IPv6 addresses.
    pub is_dual_stack: bool,
    domain: &'a str,
}

impl<'a> EcrHost<'a> {
    /// Returns the parts of `host`, if it has that form.
    pub fn parse(host: &'a SourceHost) -> Option<Self> {
        let (account, rest) = host.host().split_once('.')?;
        let is_dual_stack = rest.starts_with("dkr-");
        let rest = rest.strip_prefix(if is_dual_stack { "dkr-" } else { "dkr." })?;
        let (service, rest) = rest.split_once('.')?;
        let (region, domain) = rest.split_once('.')?;
        let is_account = account.len() == ACCOUNT_DIGITS && account.bytes().all(|byte| byte.is_ascii_digit());
        // Owners of S3 buckets choose the start of names such as `BUCKET.s3-eu-west-1.amazonaws.com`.
        let is_region = region.split('-').count() >= 3 && !region.starts_with("s3");
        (is_account && is_region && matches!(service, "ecr" | "ecr-fips")).then_some(Self {
            region,
            is_fips: service == "ecr-fips",
            is_dual_stack,
            domain,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_providers_own_names_are_recognized() {
        let (aws, gcp, azure) = (Some(Cloud::Aws), Some(Cloud::Gcp), Some(Cloud::Azure));
        for (host, expected) in [
            ("123456789012.dkr.ecr.eu-west-1.amazonaws.com", aws),
            ("123456789012.dkr.ecr-fips.us-gov-west-1.amazonaws.com", aws),
            ("123456789012.dkr.ecr.cn-north-1.amazonaws.com.cn", aws),
            ("123456789012.dkr-ecr.eu-west-1.on.aws:443", aws),
            ("123456789012.dkr.ecr.eu-west-1.amazonaws.com.other.test", None),
            ("123456789012.dkr.ecr.s3.amazonaws.com", None),
            ("123456789012.dkr.ecr.s3-eu-west-1.amazonaws.com", None),
            ("team.dkr.ecr.eu-west-1.amazonaws.com", None),
            ("europe-west1-docker.pkg.dev", gcp),
            ("gcr.io", gcp),
            ("eu.gcr.io", gcp),
            ("gcr.io.other.test", None),
            ("team.azurecr.io", azure),
            ("team.azurecr.cn", azure),
            ("team.azurecr.io.other.test", None),
        ] {
            assert_eq!(Cloud::of(&host.parse().unwrap()), expected, "{host}");
        }
    }
}
