//! Parser for lists of targets as administrators type and paste them.
//!
//! This file splits a text into targets. `notation` rewrites each into the form that
//! [`ScanTarget`](crate::address::ScanTarget) reads, which every release understands.
//!
//! Invariant: only comments and column headings are skipped, so an exclusion cannot silently become smaller. A netmask
//! must belong to the address before it; otherwise the list is refused.

mod notation;

use super::text::plain;
use crate::address::BadTarget;
use notation::{is_mask_like, read_word};

/// Words of the heading line of an exported table.
const HEADINGS: [&str; 21] = [
    "ip",
    "ips",
    "ipv4",
    "address",
    "addresses",
    "ipaddress",
    "ip-address",
    "ip_address",
    "host",
    "hosts",
    "hostname",
    "network",
    "networks",
    "subnet",
    "subnets",
    "mask",
    "netmask",
    "cidr",
    "range",
    "target",
    "targets",
];

/// One target of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TypedTarget {
    /// Counted from 1.
    pub line: usize,
    pub kind: TargetKind,
}

/// What a target names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TargetKind {
    /// An address, a prefix or a range, in the form that `ScanTarget` and `Exclusion` parse.
    Addresses(String),
    /// A name that the caller must resolve, and its port.
    HostName(String, Option<u16>),
}

/// The first mistake in a list of targets.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("line {line}: {cause}")]
pub struct BadTargetList {
    /// Counted from 1.
    pub line: usize,
    pub cause: BadTarget,
}

/// Parses targets that are separated by lines, spaces, commas or semicolons. `#` and `//` start a comment.
pub fn parse_targets(text: &str) -> Result<Vec<TypedTarget>, BadTargetList> {
    let mut targets = Vec::new();
    for (line, content) in (1..).zip(text.lines()) {
        let at_line = |cause| BadTargetList { line, cause };
        let words = split_line(content).map_err(at_line)?;

        let is_heading = words.iter().all(|word| HEADINGS.contains(&word.to_lowercase().as_str()));
        if is_heading && targets.is_empty() {
            continue;
        }

        for word in join_words(words) {
            targets.extend(
                read_word(&word).map_err(at_line)?.into_iter().map(|kind| TypedTarget { line, kind }),
            );
        }
    }
    Ok(targets)
}

/// Parses exactly one address, prefix or range into the form that `ScanTarget` reads. A host name or a list is an
/// error.
pub fn canonical_target(text: &str) -> Result<String, String> {
    match &parse_targets(text).map_err(|error| error.cause.to_string())?[..] {
        [TypedTarget { kind: TargetKind::Addresses(target), .. }] => Ok(target.clone()),
        _ => {
            Err(format!("`{text}` is not one address or network: write one such as 10.1.0.5 or 10.1.0.0/24"))
        }
    }
}

/// Whether a command-line argument is a part of the target or list before it, which the shell split at a space.
pub fn continues_target(before: &str, next: &str) -> bool {
    let before = plain(before);
    let next = plain(next);
    let last = before.rsplit(' ').next().unwrap_or_default();
    let first = next.split([' ', ',', ';']).next().unwrap_or_default();

    before.ends_with([',', ';'])
        || next.starts_with([',', ';', '-', '/'])
        || is_open(last)
        || [last, first].into_iter().any(|word| connector(word).is_some())
        || is_mask_like(first)
}

/// The words of a line, without its comment, quotes and list marker.
fn split_line(line: &str) -> Result<Vec<String>, BadTarget> {
    let line = plain(line);
    let line = line.split('#').next().unwrap_or_default();
    let line = line.split(" //").next().unwrap_or_default();
    if line.starts_with("//") || line.to_lowercase().starts_with("sep=") {
        return Ok(Vec::new());
    }

    // A leading semicolon starts a comment in INI files, and follows an empty cell in CSV.
    if let Some(rest) = line.strip_prefix(';').map(|rest| rest.trim_start_matches([';', ' '])) {
        return match rest.starts_with(|c: char| c.is_ascii_digit()) {
            true => Err(BadTarget::Semicolon(line.to_owned())),
            false => Ok(Vec::new()),
        };
    }

    let line = ["- ", "* ", "• "].iter().find_map(|marker| line.strip_prefix(marker)).unwrap_or(line);
    let is_quote = |c: char| matches!(c, '"' | '\'' | '`' | '\u{2018}'..='\u{201f}' | '«' | '»');
    let words = line.split(|c: char| matches!(c, ' ' | ',' | ';') || is_quote(c));
    // Lone brackets come from a pasted TOML or JSON list.
    Ok(words.filter(|word| !matches!(*word, "" | "[" | "]")).map(str::to_owned).collect())
}

/// The operator that a word between two addresses stands for.
fn connector(word: &str) -> Option<&'static str> {
    match word.to_lowercase().as_str() {
        "to" | "through" | ".." | "~" => Some("-"),
        "mask" | "netmask" => Some("/"),
        _ => None,
    }
}

/// Whether a word ends in the middle of a range or a prefix.
fn is_open(word: &str) -> bool {
    word.ends_with('-') || (word.ends_with('/') && !word.contains("://"))
}

/// Joins the words of one target: `10.1.0.0 255.255.255.0`, `10.1.0.1 - 10.1.0.9`.
fn join_words(words: Vec<String>) -> Vec<String> {
    let mut joined: Vec<String> = Vec::new();
    for word in words {
        let word = connector(&word).map_or(word, str::to_owned);
        match joined.last_mut() {
            Some(last) if is_open(last) || word.starts_with(['-', '/']) => last.push_str(&word),
            Some(last) if is_mask_like(&word) && !last.contains('/') => *last = format!("{last}/{word}"),
            _ => joined.push(word),
        }
    }
    joined
}

#[cfg(test)]
mod tests;
