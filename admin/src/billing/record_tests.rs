//! What happens to each record about a device, a source or a machine in a merge, a move and a sale. A new table with
//! such records must be declared here. ARCHITECTURE.md defines the three terms.

use crate::store::AdminStore;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Rule {
    /// It is moved or copied to the device or machine that takes over.
    Follows,
    /// It keeps its key, and is found through the machine or its links.
    LookedUp,
    /// It is computed again from the readings.
    Derived,
    /// It is history, or belongs to the former place, and stays there.
    Stays,
    /// The buyer does not see what is older than the sale.
    Hidden,
    /// It is keyed by customer, so the buyer has its own.
    PerCustomer,
    /// The buyer takes it over with the site.
    WithSite,
}

use Rule::{Derived, Follows, Hidden, LookedUp, PerCustomer, Stays, WithSite};

/// Each table with its rule for a merge of two devices, for a move of the machine, and for a sale of the site.
const RULES: &[(&str, [Rule; 3])] = &[
    ("accepted_checks", [Stays, Stays, WithSite]),
    ("adjustments", [Follows, Stays, Stays]),
    ("alerts", [Stays, Stays, Hidden]),
    ("became", [Derived, Stays, WithSite]),
    ("bill_prices", [Stays, Stays, PerCustomer]),
    ("billed", [Follows, Stays, WithSite]),
    ("bills", [Stays, Stays, PerCustomer]),
    ("cartridges", [Derived, Stays, Hidden]),
    ("contract_terms", [Follows, Follows, WithSite]),
    ("cost_centres", [LookedUp, LookedUp, PerCustomer]),
    ("equipment", [Follows, Follows, WithSite]),
    ("former_equipment_ids", [Stays, Stays, PerCustomer]),
    ("former_readings", [Stays, Stays, Hidden]),
    ("jobs", [Stays, Stays, Hidden]),
    ("machine_links", [LookedUp, LookedUp, PerCustomer]),
    ("machine_meters", [Follows, LookedUp, PerCustomer]),
    ("machine_sources", [Follows, Derived, WithSite]),
    ("meter_accounts", [Follows, LookedUp, PerCustomer]),
    ("meter_request_devices", [Stays, Stays, PerCustomer]),
    ("month_ends", [Derived, Stays, WithSite]),
    ("placements", [Derived, Derived, Hidden]),
    ("price_plans", [LookedUp, LookedUp, PerCustomer]),
    ("reading_series", [Follows, Stays, Hidden]),
    ("service_notes", [Follows, LookedUp, PerCustomer]),
    ("split_reviews", [Stays, Stays, WithSite]),
    ("statements", [Stays, Stays, PerCustomer]),
    ("supplies", [Derived, Stays, WithSite]),
    ("supply_histories", [Derived, Stays, WithSite]),
    ("supply_orders", [Follows, Stays, Hidden]),
    ("supply_rebuilds", [Derived, Stays, WithSite]),
    ("typed", [Derived, Stays, WithSite]),
    ("typed_meters", [Follows, Stays, Hidden]),
];

#[tokio::test]
async fn each_table_keyed_by_device_source_or_machine_has_a_rule_for_merge_move_and_sale() {
    let dir = tempfile::tempdir().unwrap();
    let store = AdminStore::open(dir.path(), None).await.unwrap();

    let keyed = sqlx::query_scalar(
        "SELECT DISTINCT t.name FROM sqlite_schema t, pragma_table_info(t.name) c
         WHERE t.type = 'table' AND c.name IN ('device', 'source', 'machine') ORDER BY 1",
    );
    let keyed: Vec<String> = keyed.fetch_all(&store.read).await.unwrap();

    assert_eq!(keyed, Vec::from_iter(RULES.iter().map(|(table, _)| *table)));
    store.close().await;
}
