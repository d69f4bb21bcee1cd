//! Tests that the size of the settings does not add to the cost of other commands.

use quire_proto::store::{SettingsOrigins, Upgrade};

use super::*;
use crate::settings::history;
use crate::version::{VERSION_12, VERSION_13};

fn put_settings(state: &mut StateFixture, networks: usize) {
    let toml = "# a network\n".repeat(networks);
    let origins = Some(SettingsOrigins::default());
    state.apply_ok(Kind::PutSettings(PutSettings { toml, origins, ..PutSettings::default() }));
}

/// The size of the row that each claim, reading and acknowledgement reads and writes.
fn meta_bytes(state: &StateFixture) -> usize {
    rows::meta(&state.tables).unwrap().encoded_len()
}

#[test]
fn meta_row_has_the_same_size_with_50_and_5000_networks() {
    let [small, large] = [50, 5_000].map(|networks| {
        let mut state = StateFixture::new();
        put_settings(&mut state, networks);
        meta_bytes(&state)
    });
    assert_eq!(small, large);
}

#[test]
fn upgrade_to_version_13_moves_the_settings_out_of_the_meta_row_unchanged() {
    let mut state = StateFixture::new();
    let meta = Meta { cluster_version: VERSION_12, ..rows::meta(&state.tables).unwrap() };
    state.tables.change(|tables| rows::put_meta(tables, &meta));
    put_settings(&mut state, 50);
    put_settings(&mut state, 5_000);

    let versions =
        |state: &StateFixture| history::versions(&state.tables, &rows::meta(&state.tables).unwrap()).unwrap();
    let before = versions(&state);
    assert!(meta_bytes(&state) > 60_000, "release 0.5.0 reads them there");

    state.apply_ok(Kind::Upgrade(Upgrade { version: VERSION_13 }));
    assert!(meta_bytes(&state) < 1_000);
    assert_eq!(versions(&state), before);
}
