//! The connection string of a new site, and the address of this Web Admin that it carries.
//!
//! `serve` records the address in the data directory, because `site add` runs in another process.

use std::net::SocketAddr;
use std::path::Path;
use std::str::FromStr;
use std::{fmt, fs};

use anyhow::Context as _;
use quire_proto::enrollment::EnrollmentString;
use quire_proto::input::HostPort;
use tonic::transport::Uri;

use crate::authority::{self, AdminCa};
use crate::{clock, secret};

const ADDRESS_FILE: &str = "public-address";
const DEFAULT_PORT: u16 = 443;

/// The address at which sites reach the Web Admin. It displays as `https://HOST:PORT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicAddress(String);

impl FromStr for PublicAddress {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim().trim_end_matches('/');
        let authority = text.strip_prefix("https://").unwrap_or(text);
        let parse = || {
            let uri: Uri = format!("https://{authority}").parse().ok()?;
            let host = uri.host()?;
            let port = uri.port_u16().unwrap_or(DEFAULT_PORT);
            let address = format!("{host}:{port}");

            let is_reachable = !matches!(host, "" | "0.0.0.0" | "[::]") && port != 0;
            let has_nothing_else = authority == host || authority == address;
            (is_reachable && has_nothing_else).then_some(PublicAddress(address))
        };

        parse().ok_or("expected the HOST or HOST:PORT at which sites reach this Web Admin, such as admin.example.com:443")
    }
}

impl fmt::Display for PublicAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "https://{}", self.0)
    }
}

impl PublicAddress {
    /// `HOST:PORT`.
    pub fn authority(&self) -> &str {
        &self.0
    }

    /// Stores this address in the data directory, for later connection strings.
    pub fn record(&self, dir: &Path) -> anyhow::Result<()> {
        authority::write_private(&dir.join(ADDRESS_FILE), &format!("{self}\n"))
    }

    /// Why a customer's network will probably not reach this address.
    pub fn warning(&self) -> Option<String> {
        let (host, _) = self.host_and_port();
        (!host.trim_end_matches('.').contains(['.', ':'])).then(|| {
            format!("The name {host} has no dot, so customers' networks will not find it. Use a full name, such as quire.example.com.")
        })
    }

    pub fn host_and_port(&self) -> (&str, &str) {
        let HostPort { host, port } = HostPort::split(&self.0);
        (host, port.unwrap_or_default())
    }

    /// The listen address, or the host's name if that is the wildcard address.
    pub fn of_listener(listen: SocketAddr) -> PublicAddress {
        if !listen.ip().is_unspecified() {
            return PublicAddress(listen.to_string());
        }

        let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_else(|_| "localhost".to_owned());
        PublicAddress(format!("{}:{}", host.trim(), listen.port()))
    }
}

/// Records the address for later connection strings: `public`, or else one derived from `listen`.
pub fn record_address(dir: &Path, public: Option<&PublicAddress>, listen: SocketAddr) -> anyhow::Result<()> {
    let address = public.cloned().unwrap_or_else(|| PublicAddress::of_listener(listen));
    address.record(dir)
}

/// The address in connection strings. Before the first `serve` it assumes the default listen address.
pub fn recorded_address(dir: &Path) -> PublicAddress {
    let recorded = fs::read_to_string(dir.join(ADDRESS_FILE)).ok().and_then(|text| text.parse().ok());
    recorded.unwrap_or_else(|| PublicAddress::of_listener(([0, 0, 0, 0], DEFAULT_PORT).into()))
}

/// The connection string for a one-time code.
pub fn for_code(dir: &Path, code: &str) -> anyhow::Result<EnrollmentString> {
    let address = recorded_address(dir);
    let hash = secret::sha256(AdminCa::open(dir, clock::now())?.certificate());
    let pin = hash[..].try_into().context("hash the CA certificate")?;
    Ok(EnrollmentString { upstream: address.to_string(), code: secret::ungrouped(code), pin })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_address_setting_accepts_only_a_host_with_an_optional_port() {
        for (text, url) in [
            ("admin.example", "https://admin.example:443"),
            ("https://admin.example:8443/", "https://admin.example:8443"),
            ("[2001:db8::1]:443", "https://[2001:db8::1]:443"),
        ] {
            assert_eq!(text.parse::<PublicAddress>().unwrap().to_string(), url);
        }

        for bad in ["", "http://admin.example", "0.0.0.0:443", "a:99999", "a/path", "user@a", "a b"] {
            assert!(bad.parse::<PublicAddress>().is_err(), "{bad}");
        }
    }
}
