//! Targets and exclusions on the command line: arguments, `@FILE`, `-` for standard input, and host names.
//!
//! Invariant: an exclusion never silently becomes smaller. The shell splits `--exclude 10.1.9.0 255.255.255.0` into
//! an exclusion and a target, so such arguments are given back to the exclusion, or refused where that is not clear.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::path::Path;

use clap::ArgMatches;
use ipnet::IpNet;
use quire_proto::address::{BadTarget, Exclusion, ScanTarget};
use quire_proto::input::{
    ListedNetwork, SkippedRow, TargetKind, TypedTarget, canonical_target, continues_target,
    parse_network_list, parse_targets,
};
use quire_web::input_file::{display_name, read_text};

use super::args::{DiscoverArgs, UsageError};
use super::output;

/// Size limit of a list: about a million addresses.
const MAX_LIST_BYTES: usize = 16 << 20;

/// Moves the arguments that continue an `--exclude` from the targets to that exclusion.
pub(super) fn rejoin_exclusions(args: &mut DiscoverArgs, matches: &ArgMatches) {
    let indices = |id| matches.indices_of(id).into_iter().flatten();
    let mut targets: Vec<(usize, String)> =
        indices("targets").zip(std::mem::take(&mut args.targets)).collect();

    for (mut index, exclusion) in indices("exclude").zip(&mut args.exclude) {
        while let Some(at) = targets.iter().position(|(position, _)| *position == index + 1) {
            // A dash with nothing behind it is standard input.
            let is_stdin = targets[at].1 == "-" && targets.iter().all(|(position, _)| *position != index + 2);
            if is_stdin || is_file(exclusion) || !continues_target(exclusion, &targets[at].1) {
                if targets.len() > 1 || args.hops.is_some() {
                    args.after_exclude.push(targets[at].1.clone());
                }
                break;
            }
            *exclusion = format!("{exclusion} {}", targets.remove(at).1);
            index += 1;
        }
    }

    args.targets = targets.into_iter().map(|(_, target)| target).collect();
}

/// The targets and the excluded networks of `quire discover`.
pub(super) fn targets_and_exclusions(
    args: &DiscoverArgs,
) -> Result<(Vec<ScanTarget>, Vec<IpNet>), UsageError> {
    let lists = join_split_arguments(&args.targets)?;
    let stdin_uses =
        lists.iter().chain(&args.exclude).filter(|list| matches!(list.as_str(), "-" | "@-")).count();
    if stdin_uses > 1 {
        return Err(UsageError(
            "standard input can be read only once: put one of the lists in a file, as '@FILE'".into(),
        ));
    }

    let mut targets = Vec::new();
    for list in &lists {
        targets.extend(read_list::<ScanTarget>(list, Purpose::Target)?);
    }
    if targets.is_empty() && args.hops.is_none() && !args.local && !args.nearby {
        return Err(UsageError("there is no target: name one, such as 10.1.0.0/24".to_owned()));
    }

    let mut excluded = Vec::new();
    for list in &args.exclude {
        let exclusions = read_list::<Exclusion>(list, Purpose::Exclusion)?;
        excluded.extend(exclusions.into_iter().flat_map(|nets| nets.0));
    }

    args.after_exclude.iter().try_for_each(|word| check_after_exclude(word, &targets))?;
    Ok((targets, excluded))
}

/// Parses the target of `quire record`, which must be a single host.
pub(super) fn one_device(text: &str) -> Result<(IpAddr, Option<u16>), UsageError> {
    match read_list::<ScanTarget>(text, Purpose::Target)?[..] {
        [ScanTarget::Host(address, port)] => Ok((address, port)),
        _ => Err(UsageError("record takes the address of one device, such as 10.1.0.5".to_owned())),
    }
}

/// Parses one address or prefix of another command, in any notation.
pub(super) fn parse_one<T: std::str::FromStr>(text: &str) -> Result<T, String> {
    canonical_target(text)?
        .parse()
        .map_err(|_| format!("`{text}` is not the kind of address that is expected here"))
}

/// In `A --exclude B C`, C is a target. If the other targets cover it already, it was meant as an exclusion.
fn check_after_exclude(word: &str, targets: &[ScanTarget]) -> Result<(), UsageError> {
    let fix = "to exclude it, repeat --exclude or join the values with commas; to search it, put it before --exclude";
    let networks = |target: &ScanTarget| match *target {
        ScanTarget::Prefix(net, _) => vec![net.trunc()],
        ScanTarget::Range(first, last, _) => ipnet::Ipv4Subnets::new(first, last, 0).map(IpNet::V4).collect(),
        ScanTarget::Host(host, _) => vec![host.into()],
    };

    let typed = canonical_target(word).ok().and_then(|target| target.parse::<ScanTarget>().ok());
    let first = typed.and_then(|target| networks(&target).first().copied());
    // C is among the targets and covers itself, so only a second match counts.
    let covering =
        targets.iter().flat_map(networks).filter(|net| first.is_some_and(|first| net.contains(&first)));
    if covering.count() > 1 {
        return Err(UsageError(format!("`{word}` follows --exclude, which takes one value: {fix}")));
    }

    output::warn(&format!("`{word}` follows --exclude, and is searched: {fix}"));
    Ok(())
}

/// Joins the arguments that the shell split. `@FILE` and `-` are never joined.
fn join_split_arguments(arguments: &[String]) -> Result<Vec<String>, UsageError> {
    let mut lists: Vec<String> = Vec::new();
    for (at, argument) in arguments.iter().enumerate() {
        // With an unquoted `$(cat FILE)`, the shell drops the line breaks, so the end of a comment is unknown.
        if !argument.contains([' ', '\n'])
            && !argument.contains("://")
            && (argument.contains('#') || argument.starts_with("//"))
        {
            return Err(UsageError(format!(
                "`{argument}` starts a comment: name a list with comments as '@FILE'"
            )));
        }

        let is_stdin = argument == "-" && arguments.get(at + 1).is_none_or(|next| next.starts_with('@'));
        match lists.last_mut() {
            Some(last)
                if !is_stdin
                    && !is_file(last)
                    && !argument.starts_with('@')
                    && continues_target(last, argument) =>
            {
                *last = format!("{} {argument}", last.trim_end());
            }
            _ => lists.push(argument.clone()),
        }
    }
    Ok(lists)
}

fn is_file(argument: &str) -> bool {
    argument == "-" || argument.starts_with('@')
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Target,
    Exclusion,
}

/// Parses an argument, or the file that it names.
fn read_list<T: std::str::FromStr<Err = BadTarget>>(
    argument: &str,
    purpose: Purpose,
) -> Result<Vec<T>, UsageError> {
    let path = is_file(argument).then(|| Path::new(argument.strip_prefix('@').unwrap_or(argument)));
    let text = match path {
        Some(path) => read_text(path, MAX_LIST_BYTES).map_err(|error| UsageError(error.to_string()))?,
        None => argument.replace('\r', "\n"),
    };

    let option = if purpose == Purpose::Exclusion { "--exclude: " } else { "" };
    let error = |line: usize, why: String| match path {
        Some(path) => UsageError(format!("{option}{}, line {line}: {why}", display_name(path))),
        None if Path::new(argument).is_file() => {
            UsageError(format!("{option}{why}. To read the file, write @{argument}"))
        }
        None => UsageError(format!("{option}{why}")),
    };
    let targets = match path {
        Some(path) => file_targets(path, &text, purpose),
        None => parse_targets(&text).map_err(|bad| (bad.line, bad.cause.to_string())),
    };

    let mut parsed = Vec::new();
    for target in targets.map_err(|(line, why)| error(line, why))? {
        let words = match target.kind {
            TargetKind::Addresses(word) => vec![word],
            // The name of a file is not sent to a name server.
            TargetKind::HostName(name, _)
                if path.is_none() && Path::new(&name).is_file() && name.contains('.') =>
            {
                return Err(error(target.line, format!("`{name}` is a file, not a target")));
            }
            TargetKind::HostName(name, port) => {
                resolve(&name, port, purpose).map_err(|why| error(target.line, why))?
            }
        };
        for word in words {
            parsed.push(word.parse().map_err(|bad: BadTarget| error(target.line, bad.to_string()))?);
        }
    }

    match path {
        Some(path) if parsed.is_empty() => {
            output::warn(&format!("{option}{} has no addresses", display_name(path)))
        }
        None if parsed.is_empty() && purpose == Purpose::Exclusion => {
            return Err(error(1, BadTarget::Form(argument.to_owned()).to_string()));
        }
        _ => {}
    }
    Ok(parsed)
}

/// Parses a file with a list or a table. The error is the line and the reason of a mistake. For exclusions, the rows
/// that a search would skip are kept, and an unusable row is an error.
fn file_targets(path: &Path, text: &str, purpose: Purpose) -> Result<Vec<TypedTarget>, (usize, String)> {
    let is_host = |name: &str| resolve(name, None, purpose).is_ok();
    let list = parse_network_list(text, is_host).map_err(|bad| (bad.line, bad.cause.to_string()))?;
    let file = display_name(path);
    if let Some(warning) = &list.warning {
        output::warn(&format!("{file}: {warning}"));
    }

    let target = |network: ListedNetwork| TypedTarget { line: network.line, kind: network.kind };
    let mut targets = Vec::from_iter(list.networks.into_iter().map(target));
    let rejects_unusable_rows = targets.is_empty() || purpose == Purpose::Exclusion;

    for SkippedRow { line, network, why } in list.skipped {
        match network {
            Some(network) if purpose == Purpose::Exclusion => {
                targets.push(TypedTarget { line, kind: TargetKind::Addresses(network) });
            }
            None if rejects_unusable_rows => return Err((line, why)),
            _ => output::warn(&format!("{file}, line {line} is left out: {why}")),
        }
    }
    Ok(targets)
}

/// The addresses of a host name. A target gets its IPv4 addresses if it has any; an exclusion gets all.
fn resolve(name: &str, port: Option<u16>, purpose: Purpose) -> Result<Vec<String>, String> {
    let found = (name, 0).to_socket_addrs().map_err(|error| {
        format!("`{name}` is not a target: it is neither an address nor a known host name ({error}). Start comments with #")
    })?;

    let mut addresses: Vec<IpAddr> = found.map(|address| address.ip()).collect();
    addresses.sort_unstable();
    addresses.dedup();
    if purpose == Purpose::Target && addresses.iter().any(IpAddr::is_ipv4) {
        addresses.retain(IpAddr::is_ipv4);
    }

    let word =
        |address: IpAddr| port.map_or(address.to_string(), |port| SocketAddr::new(address, port).to_string());
    Ok(addresses.into_iter().map(word).collect())
}
