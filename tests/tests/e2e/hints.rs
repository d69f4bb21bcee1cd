//! Three nodes follow a network that changes between sweeps.

use anyhow::Result;
use quire_tests::changing::ChangingSite;
use quire_tests::process::print_stderr;

#[test]
#[ignore = "full tier"]
fn site_finds_announced_and_moved_printers_between_sweeps() -> Result<()> {
    let Some(mut site) = ChangingSite::start()? else { return Ok(()) };

    site.announce_by_trap()?;
    site.announce_by_wsd()?;
    site.announce_by_mdns()?;
    assert_eq!(site.nearby_serials()?, ["MDNS00001", "MDNS00006", "WSD000001"]);

    let flood = site.flood()?;
    print_stderr(&format!("{flood:?}"));
    assert_eq!((flood.to_excluded, flood.to_outside), (0, 0));
    assert!((1..u64::from(flood.traps) / 20).contains(&flood.to_printer), "{flood:?}");
    assert!((1..=64).contains(&flood.proposals), "{flood:?}");

    site.jam()?;
    site.kill_owner()?;
    site.move_printer()?;
    site.switch_off_v2c()?;
    site.turn_on_routers()?;

    let all = [
        "FLOOD0001",
        "KNOWN0001",
        "MDNS00001",
        "MDNS00006",
        "QUIET0001",
        "TRAP00001",
        "TRAP00002",
        "WSD000001",
    ];
    assert_eq!(site.serials()?, all);
    site.finish()
}
