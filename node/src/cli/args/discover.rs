//! The clap definition of the options of `quire discover`, `quire record` and `quire script learn`.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PossibleValue, TypedValueParser};
use clap::{Arg, Args, Command};
use quire_coordinator::settings::PRINTING_PORTS;
use quire_proto::input::{
    parse_auth_protocol, parse_count, parse_duration, parse_key_extension, parse_priv_protocol,
};
use quire_proto::oid::Oid;
use quire_proto::usm::{AuthProtocol, KeyExtension, PrivProtocol};

use crate::cli::secret::SecretText;

/// `quire discover`.
#[derive(Debug, Args)]
pub(crate) struct DiscoverArgs {
    /// Where to look: 10.1.0.0/24, 10.1.0.*, 10.1.0.5-90, 10.1.0.5 or a host name, each with an optional :PORT;
    /// @FILE or - reads a list or a table of networks from a file or from standard input
    #[arg(required_unless_present_any = ["hops", "local", "nearby"], value_name = "TARGET")]
    pub(crate) targets: Vec<String>,
    #[command(flatten)]
    pub(crate) snmp: SnmpAccessArgs,
    /// Addresses never to contact: a target without a port, a list with commas, or @FILE; repeatable
    #[arg(long, value_name = "TARGET")]
    pub(crate) exclude: Vec<String>,
    /// The targets that stand right behind an `--exclude`, and may have been meant as a part of it.
    #[arg(skip)]
    pub(crate) after_exclude: Vec<String>,
    /// Also search this machine's own networks, and those that routers report up to N hops away
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=32))]
    pub(crate) hops: Option<u32>,
    /// Also list the printers that answer mDNS or WS-Discovery on this machine's own networks
    #[arg(long, conflicts_with = "explain")]
    pub(crate) nearby: bool,
    /// Also list the printers on this machine's own USB and parallel ports
    #[arg(long)]
    pub(crate) local: bool,
    /// Packets a second; 0 is unlimited
    #[arg(long, default_value_t = 500, value_name = "PPS")]
    pub(crate) rate: u32,
    /// Mark SNMP packets and pings with this DSCP, 0 to 63
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u8).range(..=63), value_name = "N")]
    pub(crate) dscp: u8,
    /// How long to wait for an answer before asking again
    #[arg(long, default_value = "2s", value_parser = parse_duration, value_name = "TIME")]
    pub(crate) timeout: Duration,
    /// The number of retries, 14 at most
    #[arg(long, default_value_t = 2, value_name = "N")]
    pub(crate) retries: u8,
    /// Send all retries to every address, also in a /24 that is unreachable or silent
    #[arg(long)]
    pub(crate) thorough: bool,
    /// Send no ICMP echo requests. Above a /16 they find the networks in use sooner
    #[arg(long)]
    pub(crate) no_ping: bool,
    /// End after this time, such as 20m, and print what was found. A number alone means seconds
    #[arg(long, value_parser = parse_duration, value_name = "TIME")]
    pub(crate) max_time: Option<Duration>,
    /// Print each printer found, and the progress once a second, as lines on stderr instead of a bar
    #[arg(long)]
    pub(crate) progress: bool,
    /// Port of the devices' web pages; repeatable. If given, addresses that do not answer SNMP are asked for pages, too
    /// [default: 80, 443, 8080]
    #[arg(long, value_name = "PORT", value_parser = parse_web_port, conflicts_with = "no_http")]
    pub(crate) http_port: Vec<u16>,
    /// Also find printers that have SNMP switched off, by IPP and HTTP
    #[arg(long, conflicts_with = "no_read")]
    pub(crate) without_snmp: bool,
    /// Do not read the devices' web pages
    #[arg(long)]
    pub(crate) no_http: bool,
    /// Do not ask over IPP
    #[arg(long)]
    pub(crate) no_ipp: bool,
    /// Only find devices, without reading meters. Ids may differ from those of a full read, so compare by address
    #[arg(long)]
    pub(crate) no_read: bool,
    /// Send nothing; print what would be sent
    #[arg(long)]
    pub(crate) explain: bool,
    /// Write how much was sent, received and found to FILE, as one JSON object; also after Ctrl-C
    #[arg(long, value_name = "FILE")]
    pub(crate) summary: Option<PathBuf>,
}

/// `quire record`.
#[derive(Debug, Args)]
pub(crate) struct RecordArgs {
    /// The device: 10.1.0.5 or a host name, with an optional :PORT
    #[arg(value_name = "TARGET")]
    pub(crate) target: String,
    /// Keep the texts below this OID, which are otherwise removed; known identifiers are still replaced. Repeatable
    #[arg(long, value_name = "OID")]
    pub(crate) keep: Vec<Oid>,
    #[command(flatten)]
    pub(crate) walk: WalkArgs,
}

/// `quire script learn`.
#[derive(Debug, Args)]
pub(crate) struct LearnArgs {
    /// The printer: 10.1.0.5 or a host name, with an optional :PORT
    pub(crate) address: Option<String>,
    /// The printer's SNMP answers, from `quire record`, instead of its address
    #[arg(long, value_name = "FILE", conflicts_with = "address")]
    pub(crate) recording: Option<PathBuf>,
    /// All monochrome pages, from the printer's counter page
    #[arg(long, value_parser = parse_count, value_name = "N")]
    pub(crate) mono: u64,
    /// All colour pages, from the same page
    #[arg(long, alias = "colour", value_parser = parse_count, value_name = "N")]
    pub(crate) color: u64,
    /// Prove the learned profile in FILE: it gave --mono and --color, and you have printed one colour page since
    #[arg(long, value_name = "FILE")]
    pub(crate) test_page: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) walk: WalkArgs,
}

// How to walk one device.
#[derive(Debug, Args)]
pub(crate) struct WalkArgs {
    #[command(flatten)]
    pub(crate) snmp: SnmpAccessArgs,
    /// Packets a second; 0 is unlimited
    #[arg(long, default_value_t = 500, value_name = "PPS")]
    pub(crate) rate: u32,
    /// How long to wait for an answer before asking again
    #[arg(long, default_value = "2s", value_parser = parse_duration, value_name = "TIME")]
    pub(crate) timeout: Duration,
    /// The number of retries, 14 at most
    #[arg(long, default_value_t = 2, value_name = "N")]
    pub(crate) retries: u8,
}

// How to reach a device's SNMP agent. A doc comment here would replace the command's own in `--help`.
#[derive(Debug, Args)]
pub(crate) struct SnmpAccessArgs {
    /// SNMP port of targets that name none
    #[arg(long, default_value_t = 161, value_parser = clap::value_parser!(u16).range(1..), value_name = "PORT")]
    pub(crate) port: u16,
    /// SNMP community, or @FILE; repeatable, tried in order [default: public, but none with --v3-user alone]
    #[arg(long, allow_hyphen_values = true)]
    pub(crate) community: Vec<SecretText>,
    /// Use SNMPv1 only
    #[arg(long, conflicts_with = "v2c")]
    pub(crate) v1: bool,
    /// Use SNMPv2c only; by default, addresses that do not answer v2c are retried with v1
    #[arg(long)]
    pub(crate) v2c: bool,
    /// SNMPv3 user name. Only SNMPv3 is used then, unless --community, --v1 or --v2c is given, too
    #[arg(long, value_name = "USER")]
    pub(crate) v3_user: Option<String>,
    /// SNMPv3 context name, for devices that do not answer in the default context
    #[arg(long, requires = "v3_user", value_name = "NAME")]
    pub(crate) v3_context: Option<String>,
    /// SNMPv3 authentication protocol
    #[arg(long, requires_all = ["v3_auth_pass", "v3_user"], value_parser = NameParser::new(AuthProtocol::ALL, AuthProtocol::word, parse_auth_protocol), value_name = "PROTOCOL")]
    pub(crate) v3_auth: Option<AuthProtocol>,
    /// SNMPv3 authentication password, or @FILE
    #[arg(long, requires = "v3_auth", value_name = "PASSWORD", allow_hyphen_values = true)]
    pub(crate) v3_auth_pass: Option<SecretText>,
    /// SNMPv3 privacy protocol
    #[arg(long, requires_all = ["v3_priv_pass", "v3_auth"], value_parser = NameParser::new(PrivProtocol::ALL, PrivProtocol::word, parse_priv_protocol), value_name = "PROTOCOL")]
    pub(crate) v3_priv: Option<PrivProtocol>,
    /// SNMPv3 privacy password, or @FILE
    #[arg(long, requires = "v3_priv", value_name = "PASSWORD", allow_hyphen_values = true)]
    pub(crate) v3_priv_pass: Option<SecretText>,
    /// The device's key extension for aes192 and aes256 [default: blumenthal]
    #[arg(long, requires = "v3_priv", value_parser = NameParser::new(KeyExtension::ALL, KeyExtension::word, parse_key_extension), value_name = "EXTENSION")]
    pub(crate) v3_priv_extension: Option<KeyExtension>,
}

/// The values of an option, their canonical names for `--help`, and the parser for all their spellings.
#[derive(Clone)]
struct NameParser<T: 'static> {
    values: &'static [T],
    name: fn(T) -> &'static str,
    parse: fn(&str) -> Result<T, String>,
}

impl<T> NameParser<T> {
    fn new(values: &'static [T], name: fn(T) -> &'static str, parse: fn(&str) -> Result<T, String>) -> Self {
        NameParser { values, name, parse }
    }
}

impl<T: Copy + Send + Sync> TypedValueParser for NameParser<T> {
    type Value = T;

    fn parse_ref(&self, command: &Command, option: Option<&Arg>, value: &OsStr) -> Result<T, clap::Error> {
        self.parse.parse_ref(command, option, value)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        Some(Box::new(self.values.iter().map(|value| PossibleValue::new((self.name)(*value)))))
    }
}

/// Parses the port of a device's web server. Refuses ports that print whatever they are sent.
fn parse_web_port(text: &str) -> Result<u16, String> {
    match text.parse::<u16>() {
        Ok(0) | Err(_) => Err("expected a port from 1 to 65535".to_owned()),
        Ok(port) if PRINTING_PORTS.contains(&port) => {
            Err(format!("port {port} prints whatever it is sent, so it is never opened: leave it out"))
        }
        Ok(port) => Ok(port),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn web_port_option_refuses_printing_ports_and_invalid_numbers() {
        assert_eq!((parse_web_port("80"), parse_web_port("9103")), (Ok(80), Ok(9103)));
        for port in ["515", "9100", "9101", "9102", "0", "65536", "http"] {
            assert!(parse_web_port(port).is_err(), "{port}");
        }
    }
}
