//! The subjects of the alert `printers lost`: one for each network and cause, or in a storm one for each cause.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use quire_proto::store::range_diagnosis::Cause;
use quire_proto::store::{AlertRow, UnitRow};
use quire_proto::text::counted;

use crate::discovery::networks::SearchedNetwork;
use crate::network::ip_set::IpSet;
use crate::silence::loss::{self, PrinterLoss};
use crate::store::alert_keys::{HIDDEN_SUFFIX, NETWORKS};

/// If more networks fall silent together, they share one alert. Their diagnoses come in rounds, and each round would
/// otherwise be a mail.
const MAX_SEPARATE_NETWORKS: usize = crate::silence::range::RANGES_PER_ROUND;
/// The ranges that a text names. Others are counted.
const MAX_NAMED_RANGES: usize = 3;

/// The printers that one cause has silenced.
#[derive(Clone, Debug)]
pub(super) struct LossSubject {
    pub(super) name: String,
    /// Empty in a storm.
    pub(super) network: String,
    pub(super) text: String,
    /// Some of the printers have answered after this time.
    pub(super) answered_after_ms: u64,
}

struct LostRange<'a> {
    network: &'a SearchedNetwork<'a>,
    row: &'a UnitRow,
    loss: PrinterLoss,
    cause: Cause,
    answered_after_ms: u64,
}

/// `open` are the networks' open alerts. A range keeps the subject of its alert, however the number of networks changes.
pub(super) fn subjects(
    networks: &[SearchedNetwork<'_>],
    hide: &[IpNet],
    open: &[AlertRow],
) -> Vec<LossSubject> {
    let hidden = IpSet::of(hide);
    let open: BTreeSet<&str> = open.iter().map(|alert| alert.subject.as_str()).collect();
    let lost = lost_ranges(networks);

    let is_affected = |row: &&UnitRow| loss::fault_of(row).is_some() || loss::awaits_diagnosis(row);
    let is_storm = networks.iter().filter(|network| network.units.iter().any(is_affected)).count()
        > MAX_SEPARATE_NETWORKS;
    // The first range to miss two reads opens the alerts of all with its cause, so that they are one mail.
    let offline_causes =
        BTreeSet::from_iter(lost.iter().filter(|range| range.loss.is_offline).map(|range| range.cause));

    let mut groups: BTreeMap<(String, bool), Vec<&LostRange<'_>>> = BTreeMap::new();
    for range in lost.iter().filter(|range| offline_causes.contains(&range.cause)) {
        let is_hidden = range.row.prefix.parse().is_ok_and(|prefix| hidden.touches(prefix));
        let suffix = format!("{}{}", word(range.cause), if is_hidden { HIDDEN_SUFFIX } else { "" });
        let own = format!("{NETWORKS}{}:{}/{suffix}", range.network.zone, range.network.name);
        let shared = format!("{NETWORKS}*/{suffix}");

        let is_shared = !open.contains(own.as_str()) && (is_storm || open.contains(shared.as_str()));
        groups.entry((if is_shared { shared } else { own }, is_shared)).or_default().push(range);
    }

    let has_waiting =
        is_storm && networks.iter().flat_map(|network| &network.units).any(|row| loss::awaits_diagnosis(row));
    let subject = |((name, is_shared), ranges): ((String, bool), Vec<&LostRange<'_>>)| LossSubject {
        name,
        network: if is_shared { String::new() } else { ranges[0].network.name.clone() },
        text: describe(&ranges, is_shared, has_waiting),
        answered_after_ms: ranges.iter().map(|range| range.answered_after_ms).max().unwrap_or(0),
    };
    groups.into_iter().map(subject).collect()
}

fn lost_ranges<'a>(networks: &'a [SearchedNetwork<'a>]) -> Vec<LostRange<'a>> {
    let mut lost = Vec::new();
    for network in networks {
        for &row in &network.units {
            if let Some((found, loss)) = loss::fault_of(row).zip(PrinterLoss::by_fault(row)) {
                lost.push(LostRange {
                    network,
                    row,
                    loss,
                    cause: found.cause(),
                    answered_after_ms: found.answered_after_ms,
                });
            }
        }
    }
    lost
}

/// The cause in a subject's name.
fn word(cause: Cause) -> String {
    cause.as_str_name().to_lowercase().replace('_', "-")
}

/// `ranges` is not empty.
fn describe(ranges: &[&LostRange<'_>], is_shared: bool, has_waiting: bool) -> String {
    let first = ranges[0];
    let named = Vec::from_iter(ranges.iter().take(MAX_NAMED_RANGES).map(|range| range.row.prefix.as_str()));
    let mut place = named.join(", ");
    if ranges.len() > named.len() {
        place += &format!(" and {}", counted(&((ranges.len() - named.len()) as u64), "more range"));
    }
    if !is_shared && first.network.label() != place {
        place += &format!(" (network {})", first.network.label());
    }

    let mut loss = first.loss.clone();
    loss.printers = ranges.iter().map(|range| range.loss.printers).sum();
    let more = if has_waiting {
        " More ranges have fallen silent, and Coverage will show their causes."
    } else {
        ""
    };
    format!("{} {}{more}", loss.evidence(&place), loss.remedy())
}
