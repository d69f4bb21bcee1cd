//! Tests of the finding for a printer that no import and no user has named.

use quire_admin::billing::checks::accept_check;
use quire_admin::equipment::{EquipmentEdit, set_equipment};
use quire_admin::sim::import_file;
use serde_json::json;

use super::prices::{amounts, client};
use crate::suite::bills::{BillingFixture, at};

impl BillingFixture {
    pub(super) async fn accept_finding(&self, site: &str, device: &str, kind: &str) {
        let acceptance = serde_json::from_value(json!({"site": site, "device": device, "kind": kind}));
        accept_check(&self.store, &acceptance.unwrap()).await.unwrap();
    }

    /// Imports a machine at `acme`, with 1,000 pages on a day.
    async fn import_machine(&self, serial: &str, day: &str) {
        let file = format!(
            "Site,Serial,Meter Date,Total,Total Black,Total Color\nacme,{serial},{day},1000,1000,0\n"
        );
        assert_eq!(import_file(&self.store, file.as_bytes(), at(day)).await.unwrap().machines, 1);
    }

    /// The printer `sn41` is imported. It and the `others` print 100 pages each in December.
    async fn imported(others: &[&str]) -> BillingFixture {
        let mut world = BillingFixture::new().await;
        world.import_machine("SN41", "2023-11-30").await;
        for device in ["sn41"].iter().chain(others) {
            world.read_mono("2023-12-01T09:00", device, 1_000).await;
            world.read_mono("2023-12-31T09:00", device, 1_100).await;
        }
        world
    }
}

#[apply(test_on_both)]
async fn printers_that_the_import_lacks_hold_the_bill_until_each_is_billed_or_not_ours() {
    let mut world = BillingFixture::imported(&["e", "f", "g"]).await;
    world.add_plan("Default").await;
    assert_eq!(world.open_findings("2024-01-02").await, "unnamed e, unnamed f, unnamed g");
    assert!(!world.closes_december("Default", "2024-01-05").await);

    let admin = world.serve().await;
    let clerk = client(&admin, &["Default"]).await;
    clerk.expect(303, "POST /usage/checks", "finding=unnamed/e/acme").await;
    assert!(!world.closes_december("Default", "2024-01-06").await);

    // The answer for all is refused if the list has changed since it was shown.
    clerk.expect(303, "POST /usage/checks", "all_unnamed=3&not_ours=true").await;
    assert_eq!(world.open_findings("2024-01-06").await, "unnamed f, unnamed g");
    clerk.expect(303, "POST /usage/checks", "all_unnamed=2&not_ours=true").await;
    assert!(world.closes_december("Default", "2024-01-08").await);
    assert_eq!(amounts(&clerk, "month=2023-12").await, "64.00");

    for device in ["sn41", "e", "f", "g"] {
        world.read_mono("2024-01-31T09:00", device, 1_200).await;
    }
    assert_eq!(clerk.expect(200, "GET /api/v1/billing/checks", "").await, json!([]));
    admin.stop().await;
}

#[apply(test_on_both)]
async fn managed_flag_or_equipment_id_or_later_import_answers_for_a_printer() {
    let world = BillingFixture::imported(&["e", "f", "g", "sn42", "i"]).await;
    for (device, managed, id) in
        [("e", Some(true), None), ("f", Some(false), None), ("g", None, Some("EQ-7"))]
    {
        let edit = EquipmentEdit { managed, equipment_id: id.map(str::to_owned) };
        set_equipment(&world.store, &[("acme".to_owned(), device.to_owned())], &edit).await.unwrap();
    }
    import_file(&world.store, b"Site,Serial\nacme,SN42\n", at("2024-01-02")).await.unwrap();

    assert_eq!(world.open_findings("2024-01-02").await, "unnamed i");
}

#[apply(test_on_both)]
async fn question_outlasts_a_bill_without_prices_but_bills_before_the_first_import_answer_it() {
    let mut world = BillingFixture::new().await;
    world.read_mono("2023-12-31T09:00", "old", 100).await;
    assert_eq!(world.open_findings("2024-01-02").await, "");
    assert!(world.end_month("2024-01-05").await);

    world.import_machine("SN41", "2024-01-06").await;
    for (day, month_end) in [("2024-01-31", "2024-02-05"), ("2024-02-29", "2024-03-05")] {
        for device in ["sn41", "new", "old"] {
            world.read_mono(day, device, 1_000).await;
        }
        assert_eq!(world.open_findings(day).await, "unnamed new");
        assert!(world.end_month(month_end).await);
    }
}

#[apply(test_on_both)]
async fn answer_follows_a_machine_and_a_site_without_imports_is_asked_too() {
    let mut world = BillingFixture::imported(&["e"]).await;
    world.accept_finding("acme", "e", "unnamed").await;
    let annex = world.enrol("annex", "Default", "2023-12-06").await;
    world.switch_to(annex);
    for device in ["sn41", "e", "x"] {
        world.read_mono("2024-01-10", device, 1_200).await;
        world.read_mono("2024-01-31", device, 1_300).await;
    }
    assert!(world.end_month("2024-01-31").await);

    assert_eq!(world.open_findings("2024-02-01").await, "unnamed x");
}

#[apply(test_on_both)]
async fn successor_follows_its_replacement() {
    let mut world = BillingFixture::imported(&["e", "f"]).await;
    world.accept_finding("acme", "f", "unnamed").await;
    for (old, new) in [("sn41", "n"), ("e", "o"), ("f", "p")] {
        world.read_mono("2023-12-31T12:00", new, 50).await;
        world.send_successor("2023-12-31T12:00", old, new, false).await;
    }
    assert_eq!(world.open_findings("2024-01-02").await, "replaced e, replaced f, replaced sn41, unnamed e");

    // Confirming the replacement of the customer's own printer would put both on the bill.
    world.accept_finding("acme", "f", "replaced").await;
    assert_eq!(world.confirm("2024-01-02", &[]).await, ["sn41", "e"]);
    world.set_managed("e", false).await;
    assert_eq!(world.open_findings("2024-01-02").await, "unnamed o, unnamed p");
}

#[apply(test_on_both)]
async fn upgrade_counts_the_printers_on_final_bills_as_answered() {
    let mut world = BillingFixture::imported(&["e"]).await;
    assert!(world.end_month("2024-01-05").await);
    for device in ["sn41", "e", "f"] {
        world.read_mono("2024-01-31", device, 1_200).await;
    }
    assert_eq!(world.open_findings("2024-02-01").await, "unnamed e, unnamed f");

    let migration = std::fs::read_to_string(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../migrations/sqlite/0043_bill_holds.sql"
    ));
    crate::site::database::execute(world.dir.path(), migration.unwrap().lines().last().unwrap()).await;
    assert_eq!(world.open_findings("2024-02-01").await, "unnamed f");
}
