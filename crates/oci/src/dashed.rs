//! Registry ports in paths: `reg.io-5000` means `reg.io:5000`, since a path cannot contain the `:`.
//!
//! A registry's host name may also really be `reg.io-5000`. This file defines when that can be ruled out.

use std::net::Ipv4Addr;

use crate::name::SourceHost;

/// The lowest port above the well-known ports.
const PORT_MIN: u16 = 1024;
/// The only well-known port that is common in image names.
const HTTPS: u16 = 443;
/// Numbers that look like a year, as in `registry.site-2024`.
const YEARS: std::ops::RangeInclusive<u16> = 1900..=2099;

/// Returns the host and port that `first`, the first component of a path, stands for, if that is unambiguous.
///
/// It is unambiguous if the text cannot be a host name, because the number follows an IPv4 address or a top-level
/// domain. Top-level domains have only letters (RFC 3696, section 2; `xn--` domains are ignored here), so `io-5000` is
/// not a top-level domain. A company's internal domain may end in a number, but most likely in a small number:
/// `registry.dc-1` is a host in the first data centre. A name without a dot belongs to Docker Hub. That includes
/// `my-app-2024`, and also `localhost-5000`: a proxy sends no requests to such a host unless the host is configured.
///
/// A registry that is known to be called `first` takes precedence over this result.
pub fn only_host_and_port(first: &str) -> Option<SourceHost> {
    let (host, port) = first.rsplit_once('-')?;
    let number: u16 = port.parse().ok().filter(|_| !port.starts_with('0'))?;
    let (_, last_label) = host.rsplit_once('.')?;
    let is_top_level = last_label.len() > 1 && last_label.bytes().all(|b| b.is_ascii_lowercase());
    let is_port = number == HTTPS || (number >= PORT_MIN && !YEARS.contains(&number));
    if host.parse::<Ipv4Addr>().is_err() && !(is_top_level && is_port) {
        return None;
    }
    format!("{host}:{port}").parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_recognized_if_the_text_cannot_be_a_host_name() {
        let table = [
            ("reg.io-5000", Some("reg.io:5000")),
            ("reg.io-443", Some("reg.io:443")),
            ("registry.corp-5000", Some("registry.corp:5000")),
            (
                "my-registry.team-7.internal-8443",
                Some("my-registry.team-7.internal:8443"),
            ),
            (
                "registry.kube-system.svc.cluster.local-32000",
                Some("registry.kube-system.svc.cluster.local:32000"),
            ),
            ("10.0.0.1-5000", Some("10.0.0.1:5000")),
            ("10.0.0.1-80", Some("10.0.0.1:80")),
            // Hosts in internal domains of a company.
            ("registry.dc-1", None),
            ("registry.rack-80", None),
            ("registry.site-2024", None),
            ("registry.k8s-5000", None),
            ("registry.my-zone-5000", None),
            ("reg.xn--p1ai-5000", None),
            ("reg.x-5000", None),
            // Names on Docker Hub.
            ("my-app-2024", None),
            ("team-5000", None),
            ("localhost-5000", None),
            // Not ports.
            ("reg.io", None),
            ("reg.io-0", None),
            ("reg.io-05000", None),
            ("reg.io-70000", None),
            ("reg.io-5000a", None),
            ("my-registry.io", None),
            ("10.0.0.300-5000", None),
            ("reg_1.io-5000", None),
            ("", None),
        ];
        for (first, expected) in table {
            let parsed = only_host_and_port(first);
            assert_eq!(parsed.as_ref().map(SourceHost::as_str), expected, "{first}");
        }
    }
}
