//! The `quire discover` command: turns flags into discovery options, runs one pass and prints its devices.

use std::fs::File;
use std::io::{self, IsTerminal as _, Write as _};
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use indicatif::{ProgressBar, ProgressStyle};
use quire_coordinator::discovery::order::PINGED_HOSTS;
use quire_platform::process::StopSignals;
use quire_platform::{StopSignal, advice};
use quire_proto::address::{NON_HOST_PREFIXES, ScanTarget, has_hosts};
use quire_snmp::{Credential, PrivProtocol, UsmConfig};
use quire_web::columns::DEVICES;
use quire_web::sweep::progress::format_span;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::args::{DiscoverArgs, Interrupted, SnmpAccessArgs, UsageError};
use super::output::{self, ListingPrinter, OutputFormat};
use super::secret::SecretText;
use crate::discovery::{
    self, DiscoverEstimate, DiscoverEvent, DiscoverOptions, DiscoverProgress, DiscoverSummary,
};

/// Capacity of the channel to the printing loop: enough for a burst, and small enough to slow the pass down
/// when the terminal is slower.
const FINDINGS_CAPACITY: usize = 256;

/// Time between two lines of `--progress`.
const PROGRESS_LINE_INTERVAL: Duration = Duration::from_secs(1);

/// The ports of devices' web servers, unless `--http-port` is given.
const DEFAULT_HTTP_PORTS: [u16; 3] = [80, 443, 8080];

/// The columns that a narrow terminal does not show, the least important first.
const OPTIONAL_COLUMNS: &[&str] = &["id", "mac", "conditions", "status", "vendor"];

pub(super) async fn run(discover: DiscoverArgs, format: OutputFormat) -> anyhow::Result<()> {
    let explain = discover.explain;
    let summary_path = discover.summary.clone();
    let prints_lines = discover.progress;
    let is_nearby = discover.nearby;
    let max_time = discover.max_time;
    let mut options = options(discover)?;
    if is_nearby {
        add_nearby(&mut options).await?;
    }

    if explain {
        return print_explanation(&discovery::explain(&options), &options, format);
    }

    // The file is created before the first packet is sent, so that a wrong path fails now and not after hours.
    let create = |path: &Path| File::create(path).with_context(|| format!("write {}", path.display()));
    let summary_file = summary_path.as_deref().map(create).transpose()?;

    let asks_snmp_only = !options.without_snmp;
    let display = ProgressDisplay::new(&options, prints_lines);
    let (findings_sender, findings) = mpsc::channel(FINDINGS_CAPACITY);
    let stop = CancellationToken::new();
    let interruption = tokio::spawn(stop_on_signal(stop.clone()));
    let end = stop.child_token();
    if let Some(max_time) = max_time {
        tokio::spawn(cancel_after(max_time, end.clone()));
    }
    let pass = tokio::spawn(discovery::run(options, findings_sender, end.clone()));

    let mut listing = ListingPrinter::new(format, output::columns(DEVICES, format))?;
    listing.fit_terminal(OPTIONAL_COLUMNS);
    let printed = print_findings(findings, display, &mut listing).await;
    let summary = pass.await.context("the search failed")?;

    if let Ok(summary) = &summary
        && summary.devices == 0
        && summary.has_ended
    {
        output::print_note(&explain_empty_result(summary));
        if asks_snmp_only && summary.responders < summary.addresses {
            output::print_note("--without-snmp also finds printers that have SNMP switched off");
        }
    }

    let printed = printed.and_then(|()| listing.finish());
    let summary = summary?;
    // The summary is a separate file, so it is written even if the listing's pipe is closed or its disk is full.
    if let Some(mut file) = summary_file {
        let text = serde_json::to_string(&summary).context("cannot write the summary")?;
        writeln!(file, "{text}").context("cannot write the summary")?;
    }
    printed?;

    if stop.is_cancelled() {
        let status = interruption.await.context("wait for a signal")??;
        return Err(Interrupted { status, done: format!("addresses asked: {}", summary.addresses) }.into());
    }
    if !summary.has_ended {
        let asked = summary.addresses;
        let cause = match max_time.filter(|_| end.is_cancelled()) {
            Some(time) => {
                format!("--max-time ended the search after {}", output::format_duration(time.as_secs()))
            }
            None => "a lasting outage ended the search".to_owned(),
        };
        output::print_note(&format!("{cause}, so printers may be missing; addresses asked: {asked}"));
    }
    Ok(())
}

async fn cancel_after(time: Duration, token: CancellationToken) {
    tokio::time::sleep(time).await;
    token.cancel();
}

/// Adds the addresses that answer on this machine's links to the targets.
async fn add_nearby(options: &mut DiscoverOptions) -> anyhow::Result<()> {
    let found = crate::hints::nearby::find_nearby()
        .await
        .context("cannot query this machine's networks by mDNS and WS-Discovery")?;
    if found.is_empty() {
        output::print_note("nothing answered mDNS or WS-Discovery: a firewall here may drop the answers");
    }

    // A printer that announces itself may have SNMP switched off, so `--nearby` alone implies `--without-snmp`. With
    // other targets it does not, because all their addresses would be asked by IPP.
    let has_other_targets = !options.targets.is_empty() || options.hops.is_some();
    options.without_snmp |= !has_other_targets && (options.ipp || !options.http.is_empty());
    options.targets.extend(found.into_iter().map(|ip| quire_proto::address::ScanTarget::Host(ip, None)));
    Ok(())
}

/// Prints a pass's findings until it ends. After a print error the pass still runs to its end.
async fn print_findings(
    mut findings: mpsc::Receiver<DiscoverEvent>,
    mut display: ProgressDisplay,
    listing: &mut ListingPrinter,
) -> io::Result<()> {
    let bar = display.bar.clone();
    let is_terminal = io::stderr().is_terminal();
    let lists_found = is_terminal || display.line_at.is_some();
    let mut printed = Ok(());

    while let Some(finding) = findings.recv().await {
        match finding {
            DiscoverEvent::Progress(progress) => display.show(&progress),
            DiscoverEvent::Found(text) if lists_found => {
                bar.suspend(|| output::print_note(&format!("found {}", output::strip_control_chars(&text))));
            }
            DiscoverEvent::Waiting(text) if is_terminal => bar.suspend(|| output::print_note(&text)),
            DiscoverEvent::AwakeListed if lists_found => bar.suspend(|| output::print_note(SLEEPERS_NOTE)),
            DiscoverEvent::Found(_) | DiscoverEvent::Waiting(_) | DiscoverEvent::AwakeListed => {}
            DiscoverEvent::Remark(text) => bar.suspend(|| output::warn(&text)),
            DiscoverEvent::Segment(text) => bar.suspend(|| output::print_note(&text)),
            DiscoverEvent::Device(device) => {
                // Devices arrive at the end of the pass, when the bar is no longer needed.
                if !bar.is_finished() {
                    bar.finish_and_clear();
                }
                printed = printed.and_then(|()| listing.row(&device));
            }
        }
    }

    bar.finish_and_clear();
    printed
}

/// Stops the pass on SIGINT or SIGTERM, and returns the matching exit status.
async fn stop_on_signal(stop: CancellationToken) -> anyhow::Result<u8> {
    let status = match StopSignals::listen().context("listen for signals")?.recv().await {
        StopSignal::Interrupt => 130,
        StopSignal::Terminate => 143,
    };

    stop.cancel();
    Ok(status)
}

/// Advice for the operator when no address answers.
const NO_ANSWER_HINT: &str = "Check the community (--community) or the SNMPv3 user, that SNMP is on in the devices, its port (--port), \
                     and that UDP passes the firewalls between here and there";

fn explain_empty_result(summary: &DiscoverSummary) -> String {
    let asked = match summary.addresses {
        1 => "1 address was".to_owned(),
        many => format!("{many} addresses were"),
    };
    let others = match summary.addresses {
        0 | 1 => String::new(),
        _ => format!(". If others are silent: {NO_ANSWER_HINT}"),
    };

    match summary.responders {
        0 if summary.addresses == 0 => "no printer: no address was asked".to_owned(),
        0 if summary.packets_sent == 0 && summary.packets_unsent > 0 => format!(
            "nothing was sent, though {asked} to be asked: this machine has no route there ({}), or its \
             own firewall forbids it",
            advice::SHOW_ROUTE
        ),
        0 if summary.packets_odd > 0 => format!(
            "no valid answer: {asked} asked, and what came back is not valid SNMP: something else may have that port \
             (--port){others}"
        ),
        0 if summary.packets_unmatched > 0 => format!(
            "no valid answer: {asked} asked, and the answers came too late or with other request ids. Try a longer \
             --timeout, another SNMP version, or newer firmware{others}"
        ),
        0 => format!("no answer: {asked} asked. {NO_ANSWER_HINT}"),
        some => format!("no printer among {some} that answered: {asked} asked"),
    }
}

/// Truncates a prefix to its network address, with a warning if it had host bits set.
///
/// # Errors
/// When the target contains no host.
fn normalize_target(target: ScanTarget) -> Result<ScanTarget, UsageError> {
    let (first, last) = match target {
        ScanTarget::Prefix(net, _) => (net, net),
        ScanTarget::Range(first, last, _) => (IpAddr::V4(first).into(), IpAddr::V4(last).into()),
        ScanTarget::Host(host, _) => (host.into(), host.into()),
    };
    if let Err(why) = has_hosts(first)
        && has_hosts(last).is_err()
    {
        return Err(UsageError(why));
    }

    Ok(match target {
        ScanTarget::Prefix(net, port) => {
            if net != net.trunc() {
                output::warn(&format!(
                    "{net} is searched as {}: an address alone goes without /{}",
                    net.trunc(),
                    net.prefix_len()
                ));
            }
            ScanTarget::Prefix(net.trunc(), port)
        }
        ScanTarget::Range(..) | ScanTarget::Host(..) => target,
    })
}

const RETRIES_NOTE: &str = "Every address has had a probe, which finds most printers. Retries follow, for those that sleep or \
                            need another SNMP version. Ctrl-C is safe: it lists what was found.";

const SLEEPERS_NOTE: &str = "The printers that are awake are listed. Retries follow, for those that sleep or lost a \
                             packet. Ctrl-C is safe: it lists what was found.";

/// The progress on stderr: a bar on a terminal, or lines with `--progress`. Times count from the start.
struct ProgressDisplay {
    bar: ProgressBar,
    /// When the next line is due, if lines are printed.
    line_at: Option<Duration>,
    rate: u32,
    final_wait: Duration,
    ends_at: Duration,
    has_explained_retries: bool,
}

impl ProgressDisplay {
    fn new(options: &DiscoverOptions, prints_lines: bool) -> ProgressDisplay {
        let style =
            ProgressStyle::with_template("{bar:12} {msg}").unwrap_or_else(|_| ProgressStyle::default_bar());
        let bar = match prints_lines || !io::stderr().is_terminal() {
            true => ProgressBar::hidden(),
            false => ProgressBar::no_length().with_style(style),
        };

        let line_at = prints_lines.then_some(PROGRESS_LINE_INTERVAL);
        let final_wait = options.final_wait();
        ProgressDisplay {
            bar,
            line_at,
            rate: options.expected_rate(),
            final_wait,
            ends_at: final_wait,
            has_explained_retries: false,
        }
    }

    fn show(&mut self, progress: &DiscoverProgress) {
        self.bar.set_length(progress.length);
        self.bar.set_position(progress.position);

        let now = self.bar.elapsed();
        match progress.sending_time(self.rate) {
            // Only answers are awaited, so the time counts down.
            Some(sending) if sending.as_secs() == 0 => {}
            Some(sending) => self.ends_at = now + sending + self.final_wait,
            // The pace of the early rounds says nothing about the wait for the late ones.
            None if progress.awaits_sleepers => self.ends_at = self.final_wait,
            None => self.ends_at = now.saturating_add(self.bar.eta()),
        }

        let left = self.ends_at.saturating_sub(now).max(Duration::from_secs(1));
        if progress.has_only_retries()
            // Without a rate limit, the retries begin at once, and `SLEEPERS_NOTE` explains the wait.
            && self.rate > 0
            && !self.bar.is_hidden()
            && !std::mem::replace(&mut self.has_explained_retries, true)
        {
            self.bar.suspend(|| output::print_note(RETRIES_NOTE));
        }

        let text = progress
            .describe_ordered(left)
            .unwrap_or_else(|| format!("{progress}, about {} left", output::format_duration(left.as_secs())));
        if let Some(line_at) = self.line_at.as_mut().filter(|at| **at <= now) {
            *line_at = now + PROGRESS_LINE_INTERVAL;
            output::print_note(&format!("{:.1} s: {text}", now.as_secs_f64()));
        }
        self.bar.set_message(text);
    }
}

fn print_explanation(
    explanation: &DiscoverEstimate,
    options: &DiscoverOptions,
    format: OutputFormat,
) -> anyhow::Result<()> {
    let value = serde_json::to_value(explanation).context("write the explanation")?;
    Ok(output::object(format, &value, &describe_estimate(explanation, options))?)
}

/// The text of `--explain`.
fn describe_estimate(estimate: &DiscoverEstimate, options: &DiscoverOptions) -> String {
    let exploration = estimate.explore.as_ref().map(|plan| format!("{plan}\n")).unwrap_or_default();
    let local = match options.local {
        true => "this machine's own printers: asked of CUPS, ipp-usb and the kernel here\n",
        false => "",
    };
    let more = match options.hops {
        None | Some(0) => "",
        Some(_) => ", and those of networks that routers report",
    };

    let per_address = format!(
        "SNMP packets to a silent address: {}, or {} where its whole /24 is silent\n",
        estimate.packets_per_silent_address, estimate.packets_per_address_of_silent_network
    );
    let slow_pass = match estimate.is_in_rounds {
        true => {
            "if two printers answer only a repeated packet: up to three slow passes on top, of half a minute each\n"
        }
        false => "",
    };
    let order = describe_order(estimate, options);
    let tcp = describe_tcp_requests(estimate, options);
    let load = &estimate.load;

    let first_pass = match options.rate {
        0 => String::new(),
        _ => format!(
            "first pass, which finds most printers: {}\n",
            format_span(estimate.first_pass_seconds, f64::ceil)
        ),
    };
    let longest = format_span(estimate.seconds_at_most, f64::ceil);
    let time = match options.rate {
        0 => format!("{longest} at most, with no limit on the rate"),
        rate => format!("{longest} at most, at {rate} packets a second"),
    };

    format!(
        "{exploration}{local}{} addresses ({} excluded){more}\n{} to {} packets to find responders; reading a device takes a few more\n{per_address}{slow_pass}{order}{tcp}{load}{first_pass}{time}\nnothing was sent",
        estimate.addresses, estimate.excluded, estimate.packets_at_least, estimate.packets_at_most,
    )
}

/// The lines of `--explain` about a search that takes likely addresses first, and its pings.
fn describe_order(estimate: &DiscoverEstimate, options: &DiscoverOptions) -> String {
    if !estimate.likely_first {
        return String::new();
    }

    let hosts = PINGED_HOSTS.map(|host| format!(".{host}")).join(", ");
    let ping = match estimate.pings_at_most {
        0 if options.ping => discovery::ping_advice(),
        0 => "ping: none".to_owned(),
        pings => {
            format!("ping: up to {pings} ICMP echo requests, to {hosts} of each /24; --no-ping sends none")
        }
    };
    format!("order: likely addresses first, so most printers come early in the first pass\n{ping}\n")
}

/// The lines of `--explain` that say which addresses are asked by HTTP and IPP, and on which ports.
fn describe_tcp_requests(estimate: &DiscoverEstimate, options: &DiscoverOptions) -> String {
    let list = |ports: &[u16]| ports.iter().map(u16::to_string).collect::<Vec<_>>().join(", ");

    let pages = match options.http.as_slice() {
        [] => String::new(),
        ports => {
            format!("pages: devices whose SNMP lacks the serial, total or supplies, on TCP {}\n", list(ports))
        }
    };
    let ipp = if options.ipp { "IPP: the same devices, on TCP 631 and 443\n" } else { "" };
    let without_snmp = match estimate.without_snmp_ports.as_slice() {
        [] => String::new(),
        ports => {
            let protocols = match (options.ipp, options.http.is_empty()) {
                (true, false) => "IPP and HTTP",
                (true, true) => "IPP",
                (false, _) => "HTTP",
            };
            format!("{protocols}: every address without SNMP, on TCP {}\n", list(ports))
        }
    };

    format!("{pages}{ipp}{without_snmp}")
}

fn options(discover: DiscoverArgs) -> anyhow::Result<DiscoverOptions> {
    if discover.without_snmp && discover.no_http && discover.no_ipp {
        return Err(UsageError(
            "--without-snmp asks by IPP and HTTP: leave out --no-http or --no-ipp".into(),
        )
        .into());
    }

    let credentials = credentials(&discover.snmp)?;
    let http_named = !discover.http_port.is_empty() && !discover.no_read;
    let (targets, excluded) = super::targets::targets_and_exclusions(&discover)?;
    let non_hosts = NON_HOST_PREFIXES.map(|(net, _)| net);

    Ok(DiscoverOptions {
        targets: targets.into_iter().map(normalize_target).collect::<Result<_, _>>()?,
        port: discover.snmp.port,
        credentials,
        exclude: excluded.into_iter().chain(non_hosts).collect(),
        rate: discover.rate,
        dscp: discover.dscp,
        timeout: discover.timeout,
        retries: discover.retries,
        thorough: discover.thorough,
        ping: !discover.no_ping,
        // With `--v1` or `--v2c`, no packet of another SNMP version may be sent.
        find_engines: !discover.snmp.v1 && !discover.snmp.v2c,
        read: !discover.no_read,
        http: match (discover.no_http || discover.no_read, discover.http_port.is_empty()) {
            (true, _) => Vec::new(),
            (false, true) => DEFAULT_HTTP_PORTS.to_vec(),
            (false, false) => discover.http_port.clone(),
        },
        http_named,
        without_snmp: discover.without_snmp || http_named,
        ipp: !discover.no_ipp && !discover.no_read,
        hops: discover.hops,
        local: discover.local,
    })
}

/// Returns the credentials in the order in which they are tried: v2c, then v1 for addresses that stay silent, then v3.
/// `--v3-user` alone means SNMPv3 only; a community or version that is named with it is tried, too.
pub(super) fn credentials(snmp: &SnmpAccessArgs) -> anyhow::Result<Vec<Arc<Credential>>> {
    let usage_error = |error: quire_snmp::BadCredential| UsageError(error.to_string());
    let mut credentials = Vec::new();
    let communities: Vec<&str> = match snmp.community.as_slice() {
        [] if snmp.v3_user.is_some() && !snmp.v1 && !snmp.v2c => Vec::new(),
        [] => vec!["public"],
        named => named.iter().flat_map(SecretText::community_forms).collect(),
    };

    if !snmp.v1 {
        for community in &communities {
            credentials.push(Arc::new(Credential::v2c(community).map_err(usage_error)?));
        }
    }
    if !snmp.v2c {
        for community in &communities {
            credentials.push(Arc::new(Credential::v1(community).map_err(usage_error)?));
        }
    }

    if let Some(user) = &snmp.v3_user {
        let auth = snmp.v3_auth.zip(snmp.v3_auth_pass.as_ref().map(SecretText::v3_password));
        let privacy = snmp.v3_priv.zip(snmp.v3_priv_pass.as_ref().map(SecretText::v3_password));
        let is_extended = matches!(snmp.v3_priv, Some(PrivProtocol::Aes192 | PrivProtocol::Aes256));
        if snmp.v3_priv_extension.is_some() && !is_extended {
            return Err(
                UsageError("--v3-priv-extension is for --v3-priv aes192 and aes256 only".to_owned()).into()
            );
        }

        let extension = snmp.v3_priv_extension.unwrap_or_default();
        let context = snmp.v3_context.as_deref().unwrap_or_default();
        let v3 = UsmConfig { user, auth, privacy, extension, context };
        credentials.push(Arc::new(Credential::v3(v3).map_err(usage_error)?));
    }

    Ok(credentials)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::args::{Arguments, CliCommand};
    use clap::Parser as _;

    fn parse_args(flags: &str) -> DiscoverArgs {
        let line = format!("quire discover 10.0.0.5 {flags}");
        let CliCommand::Discover(discover) =
            Arguments::try_parse_from(line.split_whitespace()).unwrap().command
        else {
            panic!("`{line}` is another command")
        };
        *discover
    }

    #[test]
    fn discover_with_only_a_v3_user_flag_disables_snmp_v1_and_v2c() {
        let versions = |flags: &str| {
            let credentials = credentials(&parse_args(flags).snmp).unwrap();
            credentials.iter().map(|credential| credential.version()).collect::<Vec<_>>()
        };

        assert_eq!(versions(""), ["2c", "1"]);
        assert_eq!(versions("--v3-user bob"), ["3"]);
        assert_eq!(
            versions("--v3-user bob --community public"),
            ["2c", "1", "3"],
            "named, though it is the default"
        );
        assert_eq!(versions("--v3-user bob --v2c"), ["2c", "3"]);
        assert_eq!(versions("--v1 --community a --community b"), ["1", "1"]);
    }

    #[test]
    fn empty_discovery_message_distinguishes_silence_no_route_and_invalid_answers() {
        let silent = DiscoverSummary { addresses: 1, packets_sent: 3, ..DiscoverSummary::default() };
        assert!(explain_empty_result(&silent).contains("--community"));

        let unsent = DiscoverSummary { packets_sent: 0, packets_unsent: 3, ..silent };
        assert!(explain_empty_result(&unsent).contains("no route"));

        let odd = DiscoverSummary { packets_sent: 3, packets_unsent: 0, packets_odd: 2, ..unsent };
        let message = explain_empty_result(&odd);
        assert!(message.contains("not valid SNMP") && !message.contains("--community"), "{message}");
        assert!(explain_empty_result(&DiscoverSummary { addresses: 2, ..odd }).contains("--community"));

        let unmatched = DiscoverSummary { addresses: 1, packets_unmatched: 2, ..DiscoverSummary::default() };
        let message = explain_empty_result(&unmatched);
        assert!(message.contains("other request ids") && !message.contains("--community"), "{message}");
    }

    #[test]
    fn explanation_of_a_slash_8_names_its_pings_and_gives_hours() {
        let options = options(parse_args("10.0.0.0/8")).unwrap();
        let estimate = DiscoverEstimate { pings_at_most: 458_752, ..discovery::explain(&options) };

        let text = describe_estimate(&estimate, &options);
        for part in ["458752 ICMP echo requests, to .1, .254", "most printers: 10 hours", " hours at most"] {
            assert!(text.contains(part), "no `{part}` in {text}");
        }
    }

    #[test]
    fn discover_excludes_or_refuses_broadcast_multicast_and_unspecified_addresses() {
        let count = |flags: &str| {
            let explained = discovery::explain(&options(parse_args(flags)).unwrap());
            (explained.addresses, explained.excluded)
        };

        assert_eq!(count(""), (1, 0));
        assert_eq!(count("255.255.255.250-255"), (6, 1));

        for non_host in ["0.0.0.0", "255.255.255.255", "224.0.0.0/28", "224.0.0.1-9", "ff02::1", "::"] {
            let why = options(parse_args(&format!("10.0.1.0/24 {non_host}"))).err().unwrap().to_string();
            assert!(why.contains("no host has it"), "{why}");
        }

        assert_eq!(count("10.0.0.6 --exclude ::ffff:10.0.0.6"), (1, 1));
    }
}
