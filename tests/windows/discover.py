"""`quire.exe discover` finds what `quire discover` finds on Linux."""

from contextlib import ExitStack

import devices
from harness import Cli, Row, Workspace, check, step
from wine import Machine

TIMES = ("first_seen", "last_seen", "metered_at")
HP_PAGES: devices.Pages = {
    "/DevMgmt/ProductConfigDyn.xml": (
        "text/xml",
        b"""<ProductConfigDyn><ProductInformation><MakeAndModel>HP LaserJet M404dn</MakeAndModel>
        <SerialNumber>PHC1234567</SerialNumber></ProductInformation></ProductConfigDyn>""",
    ),
    "/DevMgmt/ProductUsageDyn.xml": (
        "text/xml",
        b"<ProductUsageDyn><PrinterSubunit><TotalImpressions>700</TotalImpressions></PrinterSubunit></ProductUsageDyn>",
    ),
}


def discover_on_both(workspace: Workspace, machine: Machine, arguments: str, ignored: tuple[str, ...] = ()) -> dict[str, Row]:
    """The devices by address, which must be equal but for times and the keys `ignored`."""

    def discover(program: Cli) -> dict[str, Row]:
        rows = program.rows("discover", *arguments.split())
        found = {f"{row['address']}#{row['device_index']}" if "device_index" in row else row["address"]: row for row in rows}
        return {address: {key: value for key, value in row.items() if key not in TIMES + ignored} for address, row in found.items()}

    linux, windows = discover(Cli([workspace.programs / "quire"])), discover(machine.portable)
    check(linux.keys() == windows.keys(), f"found on only one system: {sorted(linux.keys() ^ windows.keys())}")
    differences = [
        f"{address} {key}: {row.get(key)} on Linux, {windows[address].get(key)} on Windows"
        for address, row in linux.items()
        for key in sorted(row.keys() | windows[address].keys())
        if row.get(key) != windows[address].get(key)
    ]
    check(not differences, "\n".join(differences))
    print(f"{len(windows)} devices, equal on both")
    return windows


def recordings(workspace: Workspace, machine: Machine) -> None:
    step("Read the recordings of real devices, with closed ports between them")
    if not devices.has_recordings():
        return workspace.skip("discover", f"recordings: none in {devices.RECORDINGS}; set QUIRE_DEVICES")
    check(devices.SNMPSIM.is_file(), f"{devices.SNMPSIM} is missing; run tests/python-setup.sh")
    printers = devices.serve_recordings(workspace, "127.23.0.1", spacing=4)
    found = discover_on_both(workspace, machine, "127.23.0.0/22 --rate 200 --timeout 5s")
    missing = [name for address, name in printers.items() if address not in found]
    check(not missing, f"not found: {missing}")


def closed_ports(workspace: Workspace, machine: Machine) -> None:
    step("Sweep a /20 in which nearly every port is closed")
    for network in range(0, 16, 4):
        devices.start_fleet(workspace, f"127.24.{network}.200", 10)
    before = devices.icmp_count("InDestUnreachs")
    found = machine.portable.rows("discover", "127.24.0.0/20", "--rate", "2000")
    check(len(found) == 40 and all(row["counters"]["total"] for row in found), found)
    check(devices.icmp_count("InDestUnreachs") - before >= 4000, "the closed ports were not reported by ICMP")


def web_pages_and_ipp(workspace: Workspace, machine: Machine) -> None:
    step("Read printers by their web pages and by IPP")
    with ExitStack() as servers:
        servers.enter_context(devices.web_server("127.25.0.1", 80, HP_PAGES))
        servers.enter_context(devices.web_server("127.25.0.2", 631, {}, devices.ipp_response("Brother HL-L2350DW", "E78252A1N123456")))
        # Without recordings, there are none of these.
        for host, meta in enumerate(sorted(devices.RECORDINGS.glob("web/*/meta.json")), 10):
            servers.enter_context(devices.web_server(f"127.25.0.{host}", 80, devices.recorded_pages(meta.parent)))
        for host, response in enumerate(sorted(devices.RECORDINGS.glob("ipp/*.bin")), 100):
            servers.enter_context(devices.web_server(f"127.25.0.{host}", 631, {}, response.read_bytes()))
        found = discover_on_both(workspace, machine, "127.25.0.0/24 --without-snmp --retries 0")
    by_pages, by_ipp = found.get("127.25.0.1", {}), found.get("127.25.0.2", {})
    check(by_pages.get("via") == ["http"] and by_pages["counters"]["total"] == 700, by_pages)
    check(by_ipp.get("via") == ["ipp"] and by_ipp["serial"] == "E78252A1N123456", by_ipp)


def hops(workspace: Workspace, machine: Machine) -> None:
    step("Find the machine's link and its router")
    devices.build_network(workspace)
    # The simulated printers keep printing.
    changing = ("counters", "supplies", "meters", "status", "conditions", "display")
    found = discover_on_both(workspace, machine, "--hops 0 --retries 1", changing)
    check(sorted(found) == [f"10.77.0.{101 + n}" for n in range(devices.PRINTERS_PER_NETWORK)], found)
    plan = machine.portable("discover", "--hops", "1", "--explain").ok()
    check(devices.LINK in plan and devices.ROUTER in plan, plan)
    found = discover_on_both(workspace, machine, "--hops 1 --retries 1", changing)
    check(sum(row["hops"] == 1 for row in found.values()) == devices.PRINTERS_PER_NETWORK, found)


def test(workspace: Workspace, machine: Machine) -> None:
    recordings(workspace, machine)
    closed_ports(workspace, machine)
    web_pages_and_ipp(workspace, machine)
    hops(workspace, machine)
