//! The types in which `schema` describes the settings.

use toml_edit::{DocumentMut, Item};

/// Pairs of a stored value and its label.
pub(super) type Options = &'static [(&'static str, &'static str)];

/// The cards that the page shows together, in the order of its index.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CardGroup {
    Networks,
    Credentials,
    Search,
    Readings,
    Alerts,
    WebAdmin,
    Privacy,
    Nodes,
}

impl CardGroup {
    pub(super) fn title(self) -> &'static str {
        match self {
            CardGroup::Networks => "Networks",
            CardGroup::Credentials => "Credentials",
            CardGroup::Search => "Finding printers",
            CardGroup::Readings => "Readings",
            CardGroup::Alerts => "Alerts and mail",
            CardGroup::WebAdmin => "Remote access",
            CardGroup::Privacy => "Privacy",
            CardGroup::Nodes => "Nodes",
        }
    }
}

/// One card of the page.
pub(super) struct SectionSpec {
    /// The URL fragment that opens the card's group. Other pages and bookmarks link to it.
    pub(super) id: &'static str,
    pub(super) group: CardGroup,
    pub(super) title: &'static str,
    pub(super) intro: &'static str,
    /// The dotted TOML path of the table, or of the list of rows. It begins the name of each field.
    pub(super) path: &'static str,
    pub(super) rows: Option<RowsSpec>,
    pub(super) fields: &'static [FieldSpec],
}

/// The wording of a card whose entries can be added and removed.
pub(super) struct RowsSpec {
    pub(super) noun: &'static str,
    pub(super) add: &'static str,
    pub(super) empty: &'static str,
    /// Buttons that add a filled-in row: the label, and pairs of field name and value.
    pub(super) presets: &'static [(&'static str, Options)],
}

/// One field of a card or a row.
#[derive(Clone, Copy)]
pub(super) struct FieldSpec {
    pub(super) key: &'static str,
    /// The last part of the field's name. It differs from `key` where several fields share one list.
    pub(super) name: &'static str,
    pub(super) label: &'static str,
    pub(super) hint: &'static str,
    /// Ends the hint's sentence “Empty means …”. A form in which an empty field changes nothing leaves it out.
    pub(super) empty_means: &'static str,
    pub(super) kind: FieldKind,
    /// The value that applies if the key is left out.
    pub(super) default: &'static str,
    /// How the review shows an empty value.
    pub(super) if_empty: &'static str,
    /// The key's text in the reference, where label and hint do not say enough.
    pub(super) doc: &'static str,
    pub(super) suggestions: Options,
    pub(super) needs: FieldCondition,
    /// Written even if it has its default.
    pub(super) is_required: bool,
    /// Shown under "More options".
    pub(super) is_advanced: bool,
    pub(super) is_wide: bool,
}

/// The control of a field, and the TOML type behind it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FieldKind {
    Text,
    Duration,
    TimeZone,
    Number,
    Secret,
    Flag,
    Choice(Options),
    /// A list of texts, one per line.
    Lines,
    /// A list of texts on one line.
    Names,
    /// A list of numbers on one line.
    Numbers,
    /// The items of a list that are among the options, as checkboxes.
    Set(Options),
    /// The `mailto:` items of a list.
    Mailboxes,
    /// The `webhook:` items of a list.
    Webhooks,
}

/// When a field applies. Otherwise its key is removed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FieldCondition {
    Always,
    /// For SNMP v1 and v2c.
    Community,
    /// For SNMPv3.
    Usm,
    /// The named field is not empty.
    Filled(&'static str),
    /// The first field is not empty, and the second one is.
    FilledWithout(&'static str, &'static str),
    /// For SNMPv3, if the named field is not empty.
    UsmAndFilled(&'static str),
}

impl SectionSpec {
    /// The section's table or list in the settings.
    pub(super) fn find_in<'d>(&self, document: &'d DocumentMut) -> Option<&'d Item> {
        self.path.split('.').try_fold(document.as_item(), |item, key| item.get(key))
    }

    /// Whether only the site itself may change it.
    pub(super) fn is_site_only(&self) -> bool {
        matches!(self.path, "remote" | "privacy" | "update" | "exposure" | "cluster")
    }
}

/// A field with default options, which the methods of [`FieldSpec`] change.
pub(super) const fn field(
    key: &'static str,
    label: &'static str,
    kind: FieldKind,
    hint: &'static str,
) -> FieldSpec {
    FieldSpec {
        key,
        name: key,
        label,
        hint,
        empty_means: "",
        kind,
        default: "",
        if_empty: "None",
        doc: "",
        suggestions: &[],
        needs: FieldCondition::Always,
        is_required: false,
        is_advanced: false,
        is_wide: matches!(kind, FieldKind::Flag),
    }
}

impl FieldSpec {
    pub(super) const fn or(self, default: &'static str) -> Self {
        FieldSpec { default, ..self }
    }

    pub(super) const fn if_empty(self, if_empty: &'static str) -> Self {
        FieldSpec { if_empty, ..self }
    }

    pub(super) const fn empty_means(self, empty_means: &'static str) -> Self {
        FieldSpec { empty_means, ..self }
    }

    pub(super) const fn doc(self, doc: &'static str) -> Self {
        FieldSpec { doc, ..self }
    }

    pub(super) const fn suggest(self, suggestions: Options) -> Self {
        FieldSpec { suggestions, ..self }
    }

    pub(super) const fn when(self, needs: FieldCondition) -> Self {
        FieldSpec { needs, ..self }
    }

    pub(super) const fn named(self, name: &'static str) -> Self {
        FieldSpec { name, ..self }
    }

    pub(super) const fn required(self) -> Self {
        FieldSpec { is_required: true, ..self }
    }

    pub(super) const fn advanced(self) -> Self {
        FieldSpec { is_advanced: true, ..self }
    }

    pub(super) const fn wide(self) -> Self {
        FieldSpec { is_wide: true, ..self }
    }
}
