//! Snoozes and acknowledgements: an operator's decisions to hold back the site's messages about some alerts.
//!
//! Both are an [`AlertSnooze`]. They share one row, and each open alert that is held has a copy of the one that holds it.
//! Alerts open and clear as always, and the Web Admin gets them, because it has a work list of its own.
//!
//! Invariant: an open alert that is no longer held is due for all its targets, also for those that had it before.
//!
//! Invariant: a loss is held only while all its printers are covered, so a snooze hides no fault of another network.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use quire_proto::address;
use quire_proto::id::Millis;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{AlertRow, AlertSnooze, AlertSnoozes, DeviceRow, EndSnooze};
use quire_proto::text::counted;

use crate::condition::parse_networks;
use crate::settings::builtin_rules::names_rule;
use crate::store::alert_keys::{HIDDEN_SUFFIX, NETWORKS, OPEN, key};
use crate::store::outcome::{audit, refuse};
use crate::store::tables::{Overlay, Table, TableError, TableRead, TableReadExt as _};
use crate::store::{loss_list, rows};
use crate::version::VERSION_18;

/// The row's key in [`Table::Meta`].
const KEY: &[u8] = b"snoozes";
/// Further snoozes are refused.
const MAX_SNOOZES: usize = 500;
/// The author of the audit entry when a snooze's time is over.
const CLUSTER_ACTOR: &str = "cluster";
/// The start of the subject of a loss in several networks. A later loss with that subject may be in quite other ones.
const SPREAD_LOSS: &str = "network/*/";

/// The snoozes that have not been ended, oldest first.
pub fn list(tables: &(impl TableRead + ?Sized)) -> Result<Vec<AlertSnooze>, TableError> {
    Ok(tables.row::<AlertSnoozes>(Table::Meta, KEY)?.unwrap_or_default().snoozes)
}

/// The commands that the leader proposes at `now`, one for each snooze whose time is over.
pub fn due_ends(tables: &impl TableRead, now: Millis) -> Result<Vec<EndSnooze>, TableError> {
    let over = list(tables)?.into_iter().filter(|snooze| snooze.until_ms <= now.0);
    Ok(over.map(|snooze| EndSnooze { id: snooze.id, by: String::new() }).collect())
}

/// `acknowledged` or `snoozed`.
pub fn verb(snooze: &AlertSnooze) -> &'static str {
    if snooze.acknowledges { "acknowledged" } else { "snoozed" }
}

/// Begins a snooze. It replaces an earlier one of the same kind and scope.
pub(crate) fn begin(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    asked: &AlertSnooze,
) -> Result<Answer, TableError> {
    if rows::meta(tables)?.cluster_version < VERSION_18 {
        return Ok(refuse("this version does not know the command"));
    }

    let mut snoozes = list(tables)?;
    snoozes.retain(|other| !is_same_scope(other, asked));
    if snoozes.len() >= MAX_SNOOZES {
        return Ok(refuse(format!("there are {MAX_SNOOZES} snoozes: end some, or snooze a whole network")));
    }

    // The count includes the alerts that another snooze holds for longer.
    let snooze = AlertSnooze { id: index, at_ms, ..asked.clone() };
    let covered = changed_rows(tables, std::slice::from_ref(&snooze), index, at_ms)?;
    let held = covered.iter().filter(|row| row.snooze.is_some()).count();
    if held == 0 && asked.acknowledges {
        return Ok(refuse(format!("no alert is open for {}: a snooze also holds later ones", asked.about)));
    }

    snoozes.push(snooze);
    let changed = changed_rows(tables, &snoozes, index, at_ms)?;
    store(tables, snoozes, &changed);
    remove_unused_acknowledgements(tables)?;

    let until = Millis(asked.until_ms).rfc3339()[.."YYYY-MM-DDThh:mm".len()].replace('T', " ");
    let held = counted(&(held as u64), "open alert");
    let text =
        |about: &str, reason: &str| format!("{} {about} until {until} UTC ({held}): {reason}", verb(asked));

    // A support bundle leaves out what is between backticks.
    let quoted_reason = format!("`{}`", asked.reason);
    audit(tables, index, at_ms, &asked.by, text(&audited_scope(asked), &quoted_reason));
    Ok(Answer::Changes(text(&asked.about, &asked.reason)))
}

/// Ends a snooze, which makes the alerts that only it held due.
pub(crate) fn end(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    command: &EndSnooze,
) -> Result<Answer, TableError> {
    let mut snoozes = list(tables)?;
    let Some(position) = snoozes.iter().position(|snooze| snooze.id == command.id) else {
        return Ok(refuse(format!("no snooze has the id {}: it may have ended already", command.id)));
    };
    let ended = snoozes.remove(position);

    let changed = changed_rows(tables, &snoozes, index, at_ms)?;
    store(tables, snoozes, &changed);

    let kind = if ended.acknowledges { "acknowledgement" } else { "snooze" };
    let due = counted(&(changed.iter().filter(|row| row.snooze.is_none()).count() as u64), "open alert");
    let text = |about: &str| format!("ended the {kind} of {about}, with {due} to send");
    let by = if command.by.is_empty() { CLUSTER_ACTOR } else { command.by.as_str() };
    audit(tables, index, at_ms, by, text(&audited_scope(&ended)));
    Ok(Answer::Changes(text(&ended.about)))
}

/// What a snooze covers, for the audit log. Support bundles contain that, so it names a printer only by its id.
fn audited_scope(snooze: &AlertSnooze) -> String {
    let of_alert = snooze.subject.strip_prefix("device/").and_then(|rest| rest.split('/').next());
    let device = of_alert.unwrap_or(snooze.device.as_str());

    if device.is_empty() {
        snooze.about.clone()
    } else if snooze.rule.is_empty() {
        format!("the printer {device}")
    } else {
        format!("“{}” for the printer {device}", snooze.rule)
    }
}

/// Removes the acknowledgements that hold no alert. They never hold a later one, and would fill the list until their ends.
pub(super) fn remove_unused_acknowledgements(tables: &mut Overlay<'_>) -> Result<(), TableError> {
    let mut snoozes = list(tables)?;
    let mut unused =
        BTreeSet::from_iter(snoozes.iter().filter(|snooze| snooze.acknowledges).map(|snooze| snooze.id));
    if unused.is_empty() {
        return Ok(());
    }

    tables.each(Table::Alerts, OPEN, |_, row: AlertRow| {
        if let Some(holder) = &row.snooze {
            unused.remove(&holder.id);
        }
        !unused.is_empty()
    })?;

    if !unused.is_empty() {
        snoozes.retain(|snooze| !unused.contains(&snooze.id));
        store(tables, snoozes, &[]);
    }
    Ok(())
}

fn is_same_scope(one: &AlertSnooze, other: &AlertSnooze) -> bool {
    one.acknowledges == other.acknowledges
        && (&one.rule, &one.subject, &one.device) == (&other.rule, &other.subject, &other.device)
        && (&one.networks, &one.zone) == (&other.networks, &other.zone)
}

/// The open alerts that change if these are the snoozes.
fn changed_rows(
    tables: &Overlay<'_>,
    snoozes: &[AlertSnooze],
    index: u64,
    at_ms: u64,
) -> Result<Vec<AlertRow>, TableError> {
    let mut matcher = SnoozeMatcher::new(snoozes, index, at_ms);

    let mut changed = Vec::new();
    for mut row in super::open_rows(tables)? {
        if matcher.update(tables, &mut row)? {
            changed.push(row);
        }
    }
    Ok(changed)
}

fn store(tables: &mut Overlay<'_>, snoozes: Vec<AlertSnooze>, changed: &[AlertRow]) {
    tables.put(Table::Meta, KEY, &AlertSnoozes { snoozes });
    for row in changed {
        tables.put(Table::Alerts, &key(true, &row.subject, &row.rule), row);
    }
}

/// A printer or a network that an alert is about.
#[derive(Clone, Default)]
struct Place {
    device: String,
    zone: String,
    addresses: Option<IpNet>,
}

impl Place {
    /// A printer that has lost its address stays in its address range.
    fn of_device(device: DeviceRow) -> Place {
        let address = address::socket(&device.address).map(|peer| IpNet::from(peer.ip()));
        let addresses = address.or_else(|| device.unit.split_once(':')?.1.parse().ok());
        Place { device: device.id, zone: device.zone, addresses }
    }
}

/// Finds the snoozes of alerts, within one log entry.
pub(super) struct SnoozeMatcher {
    /// Each with its networks, in the order of precedence.
    snoozes: Vec<(AlertSnooze, Vec<IpNet>)>,
    index: u64,
    at_ms: u64,
    /// The silent printers by the id of their loss. It takes a scan of all devices, so it is read only if needed.
    lost: Option<BTreeMap<u64, Vec<Place>>>,
}

impl SnoozeMatcher {
    pub(super) fn new(snoozes: &[AlertSnooze], index: u64, at_ms: u64) -> SnoozeMatcher {
        let with_networks = |snooze: &AlertSnooze| {
            (
                snooze.clone(),
                Vec::from_iter(snooze.networks.iter().filter_map(|text| text.parse::<IpNet>().ok())),
            )
        };
        let mut snoozes = Vec::from_iter(snoozes.iter().rev().map(with_networks));

        // The newest acknowledgement comes first, because it could not take an alert back. The longest snooze follows.
        snoozes.sort_by_key(|(snooze, _)| (!snooze.acknowledges).then_some(Reverse(snooze.until_ms)));
        SnoozeMatcher { snoozes, index, at_ms, lost: None }
    }

    /// Gives an alert the snooze that holds it now. Returns whether that has changed.
    pub(super) fn update(&mut self, tables: &Overlay<'_>, row: &mut AlertRow) -> Result<bool, TableError> {
        let holder = if row.open { self.holder(tables, row)? } else { None };
        if holder == row.snooze {
            return Ok(false);
        }

        if !row.open {
            // Only the targets that know it as open hear of its end.
            row.deliveries.retain(|delivery| delivery.raised);
        } else if holder.is_none() {
            row.serial = self.index;
            row.changed_at_ms = self.at_ms;
            row.is_reminder = true;
        }
        row.snooze = holder;
        Ok(true)
    }

    fn holder(&mut self, tables: &Overlay<'_>, row: &AlertRow) -> Result<Option<AlertSnooze>, TableError> {
        let index = self.index;
        let applies = |snooze: &AlertSnooze| {
            let holds_it = row.snooze.as_ref().is_some_and(|held| held.id == snooze.id);
            let holds_later_ones = !snooze.acknowledges && !snooze.subject.starts_with(SPREAD_LOSS);
            (holds_later_ones || snooze.id == index || holds_it)
                && (snooze.subject.is_empty() || snooze.subject == row.subject)
                && (snooze.rule.is_empty() || names_rule(&snooze.rule, &row.rule))
        };
        if !self.snoozes.iter().any(|(snooze, _)| applies(snooze)) {
            return Ok(None);
        }

        // A loss whose printers all answer again is in no network, and is about to clear.
        if let Some(held) = &row.snooze
            && !row.title.is_empty()
            && self.snoozes.iter().any(|(snooze, _)| snooze.id == held.id)
            && self.lost_printers(tables, &row.subject)?.is_empty()
        {
            return Ok(Some(held.clone()));
        }

        let mut first_to_end: Option<&AlertSnooze> = None;
        for place in self.places(tables, row)? {
            let covering = self
                .snoozes
                .iter()
                .find(|(snooze, networks)| covers(snooze, networks, &place) && applies(snooze));
            let Some((snooze, _)) = covering else { return Ok(None) };
            first_to_end = first_to_end.filter(|first| first.until_ms <= snooze.until_ms).or(Some(snooze));
        }
        Ok(first_to_end.cloned())
    }

    /// At least one place. That of an alert about a node or the cluster is in no network.
    fn places(&mut self, tables: &Overlay<'_>, row: &AlertRow) -> Result<Vec<Place>, TableError> {
        let network = row.subject.strip_prefix(NETWORKS).or(row.subject.strip_prefix("unit/"));

        let places = if !row.device.is_empty() {
            Vec::from_iter(
                tables.row::<DeviceRow>(Table::Devices, row.device.as_bytes())?.map(Place::of_device),
            )
        } else if !row.title.is_empty() {
            self.lost_printers(tables, &row.subject)?
        } else if let Some((zone, name)) = network.and_then(|network| network.split_once(':')) {
            let prefixes = parse_networks(name.trim_end_matches(HIDDEN_SUFFIX)).unwrap_or_default();
            let place =
                |prefix| Place { device: String::new(), zone: zone.to_owned(), addresses: Some(prefix) };
            prefixes.into_iter().map(place).collect()
        } else {
            Vec::new()
        };
        Ok(if places.is_empty() { vec![Place::default()] } else { places })
    }

    fn lost_printers(&mut self, tables: &Overlay<'_>, subject: &str) -> Result<Vec<Place>, TableError> {
        if self.lost.is_none() {
            let mut lost: BTreeMap<u64, Vec<Place>> = BTreeMap::new();
            tables.each(Table::Devices, &[], |_, device: DeviceRow| {
                let loss = device.silence.as_ref().map_or(0, |silence| silence.loss);
                if loss > 0 && device.expired_at_ms == 0 {
                    lost.entry(loss).or_default().push(Place::of_device(device));
                }
                true
            })?;
            self.lost = Some(lost);
        }

        let losses = loss_list::read(tables)?.losses;
        let loss = losses.iter().rfind(|loss| loss.subject == subject);
        Ok(loss.and_then(|loss| self.lost.as_ref()?.get(&loss.id).cloned()).unwrap_or_default())
    }
}

fn covers(snooze: &AlertSnooze, networks: &[IpNet], place: &Place) -> bool {
    let contains_place =
        |network: &IpNet| place.addresses.is_some_and(|addresses| network.contains(&addresses));

    (snooze.device.is_empty() || snooze.device == place.device)
        && (snooze.zone.is_empty() || snooze.zone == place.zone)
        && (snooze.networks.is_empty() || networks.iter().any(contains_place))
}
