//! Columns of the Web Admin's listings: each heading, and the path of its value in a line's JSON.

use quire_web::columns::{Column, Columns};
use quire_web::listing::columns_for;

use crate::list::writer::ListingFormat;

pub const SCHEDULE_COLUMNS: &[Column] = &[
    ("CUSTOMER", "customer"),
    ("DAY", "day"),
    ("PERIOD", "period"),
    ("FIRST MONTH", "first_month"),
    ("MONTH", "month"),
    ("FROM", "from"),
    ("TO", "to"),
    ("FINAL AT", "final_at"),
];
pub const MACHINE_COLUMNS: &[Column] = &[
    ("ID", "id"),
    ("SERIAL", "serial"),
    ("EQUIPMENT ID", "equipment_id"),
    ("CUSTOMER", "customer"),
    ("SITE", "site"),
    ("MANAGED", "managed"),
    ("TITLE", "title"),
    ("DEVICE", "device"),
];
pub const MONTH_END_COLUMNS: &[Column] = &[
    ("CUSTOMER", "customer"),
    ("DAYS", "days"),
    ("TOTAL", "total"),
    ("MONO", "mono"),
    ("COLOR", "color"),
    ("PREVIOUS TOTAL", "previous_total"),
    ("OPEN CHECKS", "open_checks"),
    ("OVERDUE SITES", "overdue_sites"),
    ("MISSING EQUIPMENT IDS", "missing_equipment_ids"),
    ("BILL", "bill"),
    ("ON HOLD", "on_hold"),
];
pub const CHECK_COLUMNS: &[Column] = &[
    ("KIND", "kind"),
    ("CUSTOMER", "customer"),
    ("SITE", "site"),
    ("DEVICE", "device"),
    ("SERIAL", "serial"),
    ("EQUIPMENT ID", "equipment_id"),
    ("MONTH", "month"),
    ("ACCEPTED BY", "accepted_by"),
    ("WHAT", "what"),
    ("HOLDS BILL", "holds_bill"),
];
pub const TYPED_METER_COLUMNS: &[Column] = &[
    ("CUSTOMER", "customer"),
    ("SITE", "site"),
    ("DEVICE", "device"),
    ("SERIAL", "serial"),
    ("DATE", "date"),
    ("TOTAL", "total"),
    ("MONO", "mono"),
    ("COLOR", "color"),
    ("RESTARTED", "restarted"),
    ("FINAL", "final"),
    ("BY", "by"),
];
pub const MANUAL_DEVICE_COLUMNS: &[Column] = &[
    ("CUSTOMER", "customer"),
    ("SITE", "site"),
    ("DEVICE", "device"),
    ("SERIAL", "serial"),
    ("MODEL", "model"),
    ("EQUIPMENT ID", "equipment_id"),
    ("LAST TYPED", "last_typed"),
];

/// The columns of a listing that nodes also have, preceded by a column for the site.
pub fn with_site(columns: Columns, format: ListingFormat) -> Vec<Column> {
    let site: &[Column] = &[("SITE", "site")];
    [site, columns_for(columns, format)].concat()
}

/// The columns of the device list. CSV ends with the fields that only the Web Admin has.
pub fn device_columns(format: ListingFormat) -> Vec<Column> {
    let mut columns = with_site(quire_web::columns::DEVICES, format);
    if format == ListingFormat::Csv {
        columns.extend([
            ("CUSTOMER", "customer"),
            ("MANAGED", "managed"),
            ("EQUIPMENT ID", "equipment_id"),
            ("SILENT", "silent"),
            ("FIRST SEEN", "first_seen"),
        ]);
    }
    columns
}

pub const SITES: &[Column] = &[
    ("SITE", "site"),
    ("STATE", "state"),
    ("CONNECTED", "connected"),
    ("CLUSTER", "cluster"),
    ("EPOCH", "epoch"),
    ("THROUGH", "through"),
    ("DEVICES", "devices"),
    ("READINGS", "readings"),
    ("LAST MESSAGE", "last_message"),
    ("MODE", "mode"),
    ("OVERDUE", "overdue"),
    ("CUSTOMER", "customer"),
    ("VERSION", "version"),
    ("NODES BY VERSION", "node_versions"),
    ("SILENT", "silent"),
];
pub const CUSTOMERS: &[Column] =
    &[("CUSTOMER", "customer"), ("SITES", "sites"), ("DEVICES", "devices"), ("CREATED", "created_at")];
pub const USERS: &[Column] = &[
    ("EMAIL", "email"),
    ("ROLE", "role"),
    ("ALL CUSTOMERS", "all_customers"),
    ("CUSTOMERS", "customers"),
    ("STATE", "state"),
    ("TOTP", "totp"),
    ("LAST LOGIN", "last_login"),
];
pub const TOKENS: &[Column] = &[
    ("ID", "id"),
    ("ROLE", "role"),
    ("CREATED", "created_at"),
    ("NAME", "name"),
    ("ALL CUSTOMERS", "all_customers"),
    ("CUSTOMERS", "customers"),
    ("EXPIRES", "expires_at"),
    ("READ ONLY", "read_only"),
    ("CREATED BY", "created_by"),
    ("SUSPENDED", "suspended"),
];
pub const AUDIT: &[Column] = &[
    ("AT", "at"),
    ("BY", "by"),
    ("ADDRESS", "address"),
    ("ACTION", "action"),
    ("TARGET", "target"),
    ("DETAIL", "detail"),
];
pub const LINKS: &[Column] = &[
    ("SITE", "site"),
    ("NODE", "node"),
    ("EPOCH", "epoch"),
    ("MODE", "mode"),
    ("SINCE", "since"),
    ("LAST MESSAGE", "last_message"),
];
pub const JOBS: &[Column] = &[
    ("SITE", "site"),
    ("ID", "id"),
    ("KIND", "kind"),
    ("ARGUMENT", "argument"),
    ("STATE", "state"),
    ("CREATED", "created_at"),
    ("CLOSED", "closed_at"),
    ("DETAIL", "detail"),
    ("BY", "by"),
];
pub const ALERT_LIST: &[Column] = &[
    ("SITE", "site"),
    ("DEVICE", "device"),
    ("NAME", "name"),
    ("STATE", "state"),
    ("RAISED", "raised_at"),
    ("CLEARED", "cleared_at"),
    ("WHAT", "what"),
    ("ID", "id"),
    ("SERIAL", "serial"),
    ("WORK", "work"),
    ("SEVERITY", "severity"),
];
pub const ALERT_RULES: &[Column] = &[
    ("NAME", "name"),
    ("BUILTIN", "builtin"),
    ("DESCRIPTION", "description"),
    ("WHEN", "when"),
    ("FOR", "for"),
    ("SITES", "sites"),
    ("SEVERITY", "severity"),
];
pub const ALERT_PREVIEW: &[Column] = &[
    ("SITE", "site"),
    ("DEVICE", "device"),
    ("SERIAL", "serial"),
    ("LOCATION", "location"),
    ("WHAT", "what"),
];
pub const ALERT_RULE_RESULTS: &[Column] = &[("SITE", "site"), ("JOB", "job"), ("ERROR", "error")];
pub const ALERT_EXPORT: &[Column] = &[
    ("SITE", "site"),
    ("DEVICE", "device"),
    ("NAME", "name"),
    ("STATE", "state"),
    ("RAISED", "raised_at"),
    ("CLEARED", "cleared_at"),
    ("WHAT", "what"),
    ("ID", "id"),
    ("CUSTOMER", "customer"),
    ("MODEL", "model"),
    ("SERIAL", "serial"),
    ("LOCATION", "location"),
    ("EQUIPMENT ID", "equipment_id"),
    ("MANAGED", "managed"),
    ("WORK", "work"),
    ("ACKNOWLEDGED", "acknowledged_at"),
    ("SNOOZED UNTIL", "snoozed_until"),
    ("HANDLED BY", "handled_by"),
    ("NOTE", "note"),
    ("SEVERITY", "severity"),
];
pub const BUNDLES: &[Column] = &[
    ("SITE", "site"),
    ("ID", "id"),
    ("OCTETS", "octets"),
    ("SHA256", "sha256"),
    ("RECEIVED", "received_at"),
];

/// Each device's usage in a period. CSV also has every counter at the period's start and end.
pub const USAGE: Columns = Columns {
    table: &[
        ("SITE", "site"),
        ("SERIAL", "serial"),
        ("MODEL", "model"),
        ("LOCATION", "location"),
        ("TOTAL", "used.total"),
        ("MONO", "used.mono"),
        ("COLOR", "used.color"),
        ("UNIT", "used.unit"),
        ("RESETS", "resets"),
        ("START TOTAL", "start.counters.total"),
        ("END TOTAL", "end.counters.total"),
        ("END", "end.at"),
        ("UNCLASSIFIED", "used.unclassified"),
        ("TYPED", "typed"),
        ("CUSTOMER", "customer"),
        ("ADJUSTED", "adjusted.total"),
    ],
    csv: &[
        ("SITE", "site"),
        ("SERIAL", "serial"),
        ("VENDOR", "vendor"),
        ("MODEL", "model"),
        ("NAME", "name"),
        ("LOCATION", "location"),
        ("ASSET", "asset"),
        ("TOTAL", "used.total"),
        ("MONO", "used.mono"),
        ("COLOR", "used.color"),
        ("PRINTS", "used.prints"),
        ("COPIES", "used.copies"),
        ("FAXES", "used.faxes"),
        ("SCANS", "used.scans"),
        ("DUPLEX", "used.duplex"),
        ("LARGE", "used.large"),
        ("UNIT", "used.unit"),
        ("RESETS", "resets"),
        ("SILENT", "silent"),
        ("FROM", "from"),
        ("TO", "to"),
        ("FINAL", "final"),
        ("START", "start.at"),
        ("START TOTAL", "start.counters.total"),
        ("START MONO", "start.counters.mono"),
        ("START COLOR", "start.counters.color"),
        ("START PRINTS", "start.counters.prints"),
        ("START COPIES", "start.counters.copies"),
        ("START FAXES", "start.counters.faxes"),
        ("START SCANS", "start.counters.scans"),
        ("START DUPLEX", "start.counters.duplex"),
        ("START LARGE", "start.counters.large"),
        ("END", "end.at"),
        ("END TOTAL", "end.counters.total"),
        ("END MONO", "end.counters.mono"),
        ("END COLOR", "end.counters.color"),
        ("END PRINTS", "end.counters.prints"),
        ("END COPIES", "end.counters.copies"),
        ("END FAXES", "end.counters.faxes"),
        ("END SCANS", "end.counters.scans"),
        ("END DUPLEX", "end.counters.duplex"),
        ("END LARGE", "end.counters.large"),
        ("ID", "id"),
        ("LARGE MONO", "used.large_mono"),
        ("LARGE COLOR", "used.large_color"),
        ("START LARGE MONO", "start.counters.large_mono"),
        ("START LARGE COLOR", "start.counters.large_color"),
        ("END LARGE MONO", "end.counters.large_mono"),
        ("END LARGE COLOR", "end.counters.large_color"),
        ("IMPRESSIONS", "by_unit.impressions"),
        ("SHEETS", "by_unit.sheets"),
        ("OTHER UNITS", "by_unit.other"),
        ("MONO SHEETS", "mono_sheets"),
        ("UNCLASSIFIED", "used.unclassified"),
        ("UNCLASSIFIED REASON", "unclassified_reason"),
        ("CUSTOMER", "customer"),
        ("MANAGED", "managed"),
        ("EQUIPMENT ID", "equipment_id"),
        ("TYPED", "typed"),
        ("START TYPED", "start.typed"),
        ("END TYPED", "end.typed"),
        ("ADJUSTED", "adjusted.total"),
        ("ADJUSTED MONO", "adjusted.mono"),
        ("ADJUSTED COLOR", "adjusted.color"),
        ("ADJUSTMENT REASON", "adjusted.reason"),
    ],
};

/// The summed usage of each site.
pub const SUMS: &[Column] = &[
    ("SITE", "site"),
    ("DEVICES", "devices"),
    ("SILENT", "silent"),
    ("TOTAL", "used.total"),
    ("MONO", "used.mono"),
    ("COLOR", "used.color"),
    ("PRINTS", "used.prints"),
    ("COPIES", "used.copies"),
    ("FAXES", "used.faxes"),
    ("SCANS", "used.scans"),
    ("DUPLEX", "used.duplex"),
    ("LARGE", "used.large"),
    ("LARGE MONO", "used.large_mono"),
    ("LARGE COLOR", "used.large_color"),
    ("SHEETS", "by_unit.sheets"),
    ("OTHER UNITS", "by_unit.other"),
    ("MONO SHEETS", "mono_sheets"),
    ("UNCLASSIFIED", "used.unclassified"),
    ("TYPED", "typed"),
    ("CUSTOMER", "customer"),
    ("FINAL", "final"),
];
pub const IMPORTED_ROWS: &[Column] = &[
    ("SHEET", "sheet"),
    ("ROW", "row"),
    ("SERIAL", "serial"),
    ("SITE", "before.site"),
    ("NEW MANAGED", "managed"),
    ("NEW EQUIPMENT ID", "equipment_id"),
    ("OLD EQUIPMENT ID", "before.equipment_id"),
    ("NOT USED BECAUSE", "problem"),
];

/// CSV columns that identify a supply and its device, followed by the given ones.
macro_rules! with_place {
    ($($column:expr),* $(,)?) => {
        &[
            ("CUSTOMER", "customer"),
            ("SITE", "site"),
            ("DEVICE", "device"),
            ("VENDOR", "vendor"),
            ("MODEL", "model"),
            ("SERIAL", "serial"),
            ("EQUIPMENT_ID", "equipment_id"),
            ("LOCATION", "location"),
            ("INDEX", "index"),
            ("NAME", "name"),
            ("PART_NUMBER", "part_number"),
            ("KIND", "kind"),
            ("COLOR", "color"),
            $($column),*
        ]
    };
}

pub const SUPPLIES: Columns = Columns {
    table: &[
        ("SITE", "site"),
        ("DEVICE", "device"),
        ("SERIAL", "serial"),
        ("LOCATION", "location"),
        ("INDEX", "index"),
        ("NAME", "name"),
        ("PERCENT", "percent"),
        ("STATE", "state"),
        ("DAYS LEFT", "days_left"),
        ("EMPTY AT", "empty_at"),
        ("ORDERED AT", "ordered_at"),
    ],
    csv: with_place![
        ("PERCENT", "percent"),
        ("FILLS", "fills"),
        ("STATE", "state"),
        ("DAYS_LEFT", "days_left"),
        ("EMPTY_AT", "empty_at"),
        ("EMPTY_EARLIEST", "empty_earliest"),
        ("EMPTY_LATEST", "empty_latest"),
        ("READ_AT", "read_at"),
        ("ORDERED_AT", "ordered_at"),
        ("ORDERED_BY", "ordered_by"),
        ("MANAGED", "managed"),
    ],
};

pub const CARTRIDGES: Columns = Columns {
    table: &[
        ("SITE", "site"),
        ("DEVICE", "device"),
        ("SERIAL", "serial"),
        ("NAME", "name"),
        ("REPLACED AT", "replaced_at"),
        ("PAGES", "pages"),
        ("COMPLETE", "complete"),
        ("PERCENT LEFT", "percent_left"),
    ],
    csv: with_place![
        ("FIRST_READ_AT", "first_read_at"),
        ("REPLACED_AT", "replaced_at"),
        ("PAGES", "pages"),
        ("COMPLETE", "complete"),
        ("PERCENT_LEFT", "percent_left"),
        ("EARLY", "early"),
    ],
};
