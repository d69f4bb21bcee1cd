//! The import of a list or a table of networks: its comparison with the settings, and the text to merge into them.
//!
//! An import adds and renames. It removes no network, because an export may cover only a part of a site.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use ipnet::IpNet;
use quire_proto::id::ANY_ZONE;
use quire_proto::input::{ListedNetwork, NetworkList, SkippedRow, TargetKind, parse_network_list};
use toml_edit::{InlineTable, Value};

use super::labels::{NetworkLabel, written_labels};
use super::segments::parse_prefixes;
use crate::network::MIN_V4_PREFIX_LEN;

/// The most rows of each kind that a preview lists. The others are only counted.
const PREVIEW_ROWS: usize = 500;

/// What an import does with a network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImportEffect {
    /// The settings do not have it yet.
    Added,
    /// Its name or location changes. This is the old label.
    Changed(NetworkLabel),
    /// The settings already have it with the same label.
    Unchanged,
}

impl ImportEffect {
    /// The text for the preview.
    pub fn describe(&self) -> String {
        match self {
            ImportEffect::Added => "New".to_owned(),
            ImportEffect::Changed(old) if old.description().is_empty() => "Changed: had no name".to_owned(),
            ImportEffect::Changed(old) => format!("Changed: was {}", old.description()),
            ImportEffect::Unchanged => "Unchanged".to_owned(),
        }
    }
}

/// The comparison of a list with the settings.
#[derive(Clone, Debug, Default)]
pub struct NetworkImport {
    /// Each network as it will be, in the order of the list.
    pub networks: Vec<(NetworkLabel, ImportEffect)>,
    /// The networks of the settings that the list lacks. They stay.
    pub missing: Vec<NetworkLabel>,
    /// The rows that are left out, by line.
    pub skipped: Vec<SkippedRow>,
    /// Which columns were used. `None` for a plain list.
    pub columns: Option<String>,
    /// Warnings for the user who imports.
    pub warnings: Vec<String>,
}

impl NetworkImport {
    /// Parses what was pasted into a console, and compares it with the text of the settings in force.
    ///
    /// Fails with the first mistake if the text is a plain list or not a table. In a table, a row with a mistake is
    /// only left out.
    pub fn of_text(text: &str, settings: &str) -> Result<NetworkImport, String> {
        let text = text.replace("\r\n", "\n").replace('\r', "\n");
        let list = parse_network_list(&text, |_| false).map_err(|error| error.to_string())?;
        let import = NetworkImport::new(list, settings);

        let is_plain_list = import.columns.is_none();
        if is_plain_list && let Some(row) = import.skipped.first() {
            return Err(format!("line {}: {}", row.line, row.why));
        }
        Ok(import)
    }

    /// Gives this name and location to the networks that have none.
    #[must_use]
    pub fn with_default_label(mut self, name: &str, location: &str) -> NetworkImport {
        for (label, effect) in &mut self.networks {
            let old = label.clone();
            for (own, default) in [(&mut label.name, name), (&mut label.location, location)] {
                if own.is_empty() {
                    default.clone_into(own);
                }
            }

            if *effect == ImportEffect::Unchanged && *label != old {
                *effect = ImportEffect::Changed(old);
            }
        }
        self
    }

    /// A hash of what the import would save. The form sends it back to prove that the preview showed the same.
    pub fn fingerprint(&self) -> String {
        let mut hasher = DefaultHasher::new();
        self.segment_items().hash(&mut hasher);
        format!("{:x}", hasher.finish())
    }

    /// Compares a list with the text of the settings in force.
    pub fn new(list: NetworkList, settings: &str) -> NetworkImport {
        let NetworkList { networks, skipped, columns, warning } = list;
        let mut import =
            NetworkImport { skipped, columns, warnings: Vec::from_iter(warning), ..NetworkImport::default() };

        let stored = written_labels(settings);
        let mut by_addresses: BTreeMap<Vec<IpNet>, Vec<&NetworkLabel>> = BTreeMap::new();
        for label in &stored {
            by_addresses.entry(parse_prefixes(&label.network).unwrap_or_default()).or_default().push(label);
        }

        let mut listed = BTreeSet::new();
        for network in networks {
            match import.addresses_of(&network) {
                Ok((target, addresses)) if !listed.contains(&addresses) => {
                    import.add_network(
                        target,
                        &network,
                        by_addresses.get(&addresses).map_or(&[], Vec::as_slice),
                    );
                    listed.insert(addresses);
                }
                Ok(_) => {}
                Err(why) => import.skipped.push(SkippedRow { line: network.line, network: None, why }),
            }
        }

        // An alias of a hidden or masked network has no addresses.
        by_addresses.retain(|addresses, _| !addresses.is_empty() && !listed.contains(addresses));
        import.missing = by_addresses.into_values().flatten().cloned().collect();
        import.skipped.sort_by_key(|row| row.line);
        import
    }

    /// A network's text and prefixes, or why it cannot be imported.
    fn addresses_of(&self, network: &ListedNetwork) -> Result<(String, Vec<IpNet>), String> {
        let target = match &network.kind {
            TargetKind::Addresses(target) => target,
            TargetKind::HostName(name, _) => {
                return Err(format!(
                    "“{name}” is not a network: write it like 10.1.0.0/24, or enter an IP address"
                ));
            }
        };

        let addresses = parse_prefixes(target)?;
        let size =
            |prefix: &IpNet| 1_u128.checked_shl((prefix.max_prefix_len() - prefix.prefix_len()).into());
        let is_large = addresses.iter().filter_map(size).sum::<u128>() > 1 << (32 - MIN_V4_PREFIX_LEN);
        if is_large && self.columns.is_some() {
            return Err(format!(
                "{target} has over a million addresses: add it in the settings, and confirm its size"
            ));
        }
        Ok((target.clone(), addresses))
    }

    /// Adds a network, which the settings may have in several zones. An empty cell keeps the stored value.
    fn add_network(&mut self, target: String, listed: &ListedNetwork, stored: &[&NetworkLabel]) {
        let name = listed.name.clone();
        let location = listed.location.clone();
        if stored.is_empty() {
            let label = NetworkLabel { network: target, zone: ANY_ZONE.to_owned(), name, location };
            return self.networks.push((label, ImportEffect::Added));
        }

        let or_stored = |new: &String, old: &String| if new.is_empty() { old.clone() } else { new.clone() };
        for old in stored.iter().copied() {
            let name = or_stored(&name, &old.name);
            let location = or_stored(&location, &old.location);
            let label = NetworkLabel { name, location, ..old.clone() };
            let effect =
                if label == *old { ImportEffect::Unchanged } else { ImportEffect::Changed(old.clone()) };
            self.networks.push((label, effect));
        }
    }

    /// Whether a user should review it before it is applied.
    pub fn needs_preview(&self) -> bool {
        self.columns.is_some() || !self.warnings.is_empty() || !self.skipped.is_empty()
    }

    /// Whether it changes the settings.
    pub fn has_changes(&self) -> bool {
        self.networks.iter().any(|(_, effect)| *effect != ImportEffect::Unchanged)
    }

    /// The numbers of new, changed and unchanged networks, and of rows that are left out.
    pub fn summary(&self) -> String {
        let count =
            |wanted: ImportEffect| self.networks.iter().filter(|(_, effect)| *effect == wanted).count();
        let added = count(ImportEffect::Added);
        let unchanged = count(ImportEffect::Unchanged);
        let changed = self.networks.len() - added - unchanged;

        format!("{added} new, {changed} changed, {unchanged} unchanged, {} left out.", self.skipped.len())
    }

    /// The networks that a preview lists: changed ones first, then new ones.
    pub fn preview_rows(&self) -> Vec<&(NetworkLabel, ImportEffect)> {
        let mut rows = Vec::from_iter(&self.networks);
        rows.sort_by_key(|(_, effect)| (*effect == ImportEffect::Unchanged, *effect == ImportEffect::Added));
        rows.truncate(PREVIEW_ROWS);
        rows
    }

    /// The rows that a preview names as left out, unusable ones first.
    pub fn preview_skipped(&self) -> Vec<&SkippedRow> {
        let mut rows = Vec::from_iter(&self.skipped);
        rows.sort_by_key(|row| row.network.is_some());
        rows.truncate(PREVIEW_ROWS);
        rows
    }

    /// The networks that a preview names as missing.
    pub fn preview_missing(&self) -> &[NetworkLabel] {
        &self.missing[..self.missing.len().min(PREVIEW_ROWS)]
    }

    /// The items of `segments` for a merge. They include the unchanged ones, because naming a network that the Web Admin
    /// added makes it the site's own.
    pub fn segment_items(&self) -> Vec<String> {
        self.networks.iter().map(|(label, _)| segment_item(label)).collect()
    }
}

fn segment_item(label: &NetworkLabel) -> String {
    let zone = if label.zone == ANY_ZONE { "" } else { &label.zone };
    let fields =
        [("prefix", &*label.network), ("name", &label.name), ("location", &label.location), ("zone", zone)];
    let item: InlineTable = fields.into_iter().filter(|(_, value)| !value.is_empty()).collect();

    if item.len() == 1 { Value::from(&label.network).to_string() } else { item.to_string() }
}

/// The key `segments` with these items, one a line, so that a diff shows each network.
pub fn segments_key(items: &[String]) -> String {
    let lines: Vec<String> = items.iter().map(|item| format!("    {item},\n")).collect();
    format!("segments = [\n{}]\n", lines.concat())
}

#[cfg(test)]
mod tests {
    use quire_proto::input::parse_network_list;

    use super::*;
    use crate::settings::{Settings, merge};

    const STORED: &str = "[discovery]\nsegments = [\n  \"10.7.1.0/24\", # first\n  \
        { prefix = \"10.7.2.0/24\", zone = \"hq\", name = \"Old\", location = \"Oslo\" },\n  \"10.7.9.0/24\",\n]\n";
    const TABLE: &str =
        "Prefix;Name\n10.7.1.0/24;Sales \\ <b>\n10.7.2.0/24;New\n10.7.3.0/24;\n11.0.0.0/8;All";

    fn import(settings: &str) -> (NetworkImport, String) {
        let import = NetworkImport::new(parse_network_list(TABLE, |_| false).unwrap(), settings);
        let addition = format!("[discovery]\n{}", segments_key(&import.segment_items()));
        let merged = merge(settings, &addition).unwrap();
        (import, merged)
    }

    #[test]
    fn network_import_adds_and_renames_networks_and_is_idempotent() {
        let (first, merged) = import(STORED);
        assert!(matches!(
            &first.networks[..],
            [(_, ImportEffect::Changed(_)), (_, ImportEffect::Changed(_)), (_, ImportEffect::Added)]
        ));
        assert_eq!(first.missing[0].network, "10.7.9.0/24");
        assert_eq!(first.skipped[0].line, 5);
        assert!(merged.contains("# first"), "{merged}");

        let labels = Settings::parse_new(&merged).unwrap().discovery.labels;
        let described =
            |zone, ip: &str| labels.at(zone, ip.parse().unwrap()).map(|label| label.description());
        assert_eq!(described("hq", "10.7.1.5").unwrap(), "Sales \\ <b>");
        assert_eq!(described("hq", "10.7.2.5").unwrap(), "New (Oslo)");
        assert_eq!(described("lab", "10.7.2.5"), None);

        let (second, again) = import(&merged);
        assert!(!second.has_changes());
        assert_eq!(again, merged);
    }

    #[test]
    fn default_label_goes_only_to_networks_without_one() {
        let import = NetworkImport::of_text("10.7.1.0/24\n10.7.2.0/24\n10.7.3.0/24", STORED).unwrap();

        let networks = import.with_default_label("Plant", "").networks;

        let lines =
            networks.iter().map(|(label, effect)| format!("{}, {}", label.description(), effect.describe()));
        assert_eq!(
            Vec::from_iter(lines),
            ["Plant, Changed: had no name", "Old (Oslo), Unchanged", "Plant, New"]
        );
    }

    #[test]
    fn renaming_a_network_is_a_change_that_restarts_no_sweep() {
        let before = Settings::parse(STORED).unwrap();
        let after = Settings::parse(&STORED.replace("Old", "New")).unwrap();

        assert_eq!(before.changes(&after), [r#"segment 10.7.2.0/24: "Old (Oslo)" -> "New (Oslo)""#]);
        assert!(before.queries_like(&after) && !before.needs_resweep(&after));
    }

    #[test]
    fn network_import_writes_one_network_a_line() {
        for stored in ["", "[discovery]\nsegments = [\"10.7.9.0/24\"]\n"] {
            let (_, merged) = import(stored);
            assert_eq!(merged.lines().map(|line| line.matches("/24").count()).max(), Some(1), "{merged}");
        }
    }
}
