"""The scenarios that run.sh starts in the guest. They share one node, and the first failure ends the run."""

import dataclasses
import os
import sys
import time
import traceback

from emulated import IPP, LEDM, PRINT_CHANNEL, PROPRIETARY, EmulatedPrinter
from harness import CheckFailed, check, run, step
from workstation import (
    Workstation,
    add_queue,
    apply_settings,
    read_again,
    start_node,
    systemctl,
    unbind_usblp,
    wait_for_problem,
    wait_for_usblp,
)

TOTAL = "counters.total"


def unplugged(machine: Workstation) -> None:
    """A printer has no status from its queue, is offline without its cable, and returns on another port."""
    printer = EmulatedPrinter("Kyocera", "FS-1041", usb_serial="R7K4Z19305")
    machine.plug(1, printer)
    [device] = machine.expect({"serial": "R7K4Z19305", TOTAL: None})
    check("type in its meters" in device.get("web_problem", ""), device)

    add_queue("hall", printer)
    machine.expect({"id": device["id"], "name": "hall", "status": None})

    machine.unplug(1)
    machine.expect({"id": device["id"], "status": "offline"})

    machine.plug(2, printer)
    machine.expect({"id": device["id"], "status": None})


def driver(machine: Workstation) -> None:
    """Without usblp, the IEEE 1284 id comes from the service quire-usb, or else from the node's memory."""
    systemctl("stop", "quire")
    machine.plug(1, EmulatedPrinter("Lexmark", "E260d", usb_serial="9f31c07a", serial="72H0PKL4"))
    unbind_usblp(1)
    systemctl("start", "quire")
    [device] = machine.expect({"serial": "72H0PKL4"})

    systemctl("stop", "quire-usb.socket")
    systemctl("restart", "quire")
    read_again(device)
    machine.expect({"id": device["id"], "serial": "72H0PKL4"})
    systemctl("start", "quire-usb.socket")


def identities(machine: Workstation) -> None:
    """Printers with one serial number, with none, and of a vendor's class."""
    for port in (1, 2):
        machine.plug(port, EmulatedPrinter("Bixolon", "SRP-350", usb_serial="BX40771853"))
    anonymous = EmulatedPrinter("Citizen", "CT-S310")
    machine.plug(3, anonymous)
    labeller = EmulatedPrinter("Seiko", "SLP650", usb_serial="SL6H20947", interfaces=[PROPRIETARY])
    machine.plug(4, labeller)
    devices = machine.expect({"serial": "BX40771853"}, {"model": "SRP-350", "serial": None}, {"model": "CT-S310"})
    same_devices = [{"id": device["id"]} for device in devices]

    machine.unplug(3)
    machine.plug(5, anonymous)
    read_again(devices[-1])
    machine.expect(*same_devices)

    add_queue("labels", labeller)
    machine.expect(*same_devices, {"serial": "SL6H20947", "name": "labels"})


def ipp_usb(machine: Workstation) -> None:
    """A printer gets the meter of its own pages through ipp-usb, and not that of the next one on its TCP port."""
    first = EmulatedPrinter(
        "HP", "HP LaserJet Pro M404dn", "0000VNC3K71502PR", "VNC3K71502", [PRINT_CHANNEL, IPP, IPP], total=18_250
    )
    second = dataclasses.replace(first, usb_serial="VNC8T20694", serial="VNC8T20694", total=730, misused_endpoints=set())
    machine.plug(1, first)
    [device] = machine.expect({"serial": first.serial, TOTAL: first.total, "status": "idle"})

    systemctl("stop", "ipp-usb")
    wait_for_problem("start ipp-usb")

    machine.unplug(1)
    machine.plug(2, second)
    machine.expect({"id": device["id"]}, {"serial": second.serial, TOTAL: second.total})

    first.interfaces = [PRINT_CHANNEL]
    machine.plug(3, first)
    read_again(device)
    machine.expect({"id": device["id"], "serial": first.serial, "via": ["usb"]}, {TOTAL: second.total})


def ledm(machine: Workstation) -> None:
    """The service quire-usb reads an HP's pages, and leaves the printer to its driver."""
    printer = EmulatedPrinter("HP", "HP DeskJet 2600 series", "CN91R5H2KQ", "CN91R5H2KQ", [PRINT_CHANNEL, LEDM], total=412)
    machine.plug(1, printer)
    machine.expect({"serial": printer.serial, TOTAL: 412, "status": "idle"})

    printer.total = 415
    printer.ledm_status = "jamInPrinter"
    machine.expect({TOTAL: 415, "status": "stopped"})
    wait_for_usblp(1)

    systemctl("stop", "quire-usb.socket")
    wait_for_problem("quire-usb.socket")
    systemctl("start", "quire-usb.socket")


def network(machine: Workstation) -> None:
    """A printer is read over the network while it answers there, and then over its cable."""
    address = "127.2.0.1"
    fleet = ["quire-fleet", "--base", address, "--port", "161", "--printers", "1", "--others", "0"]
    run("systemd-run", "--unit", "fleet", *fleet).ok()
    apply_settings(address)
    [device] = machine.expect({"address": address, "via": ["snmpv2c"]})

    machine.plug(1, EmulatedPrinter(device["vendor"], device["model"], usb_serial=device["serial"]))
    # Another printer shows when the node has scanned its ports.
    machine.plug(2, EmulatedPrinter("Oki", "B412", usb_serial="AK59027731"))
    [_, other] = machine.expect({"id": device["id"]}, {"serial": "AK59027731"})
    read_again(other)
    machine.expect({"id": device["id"], "address": address}, {"id": other["id"]})

    systemctl("stop", "fleet")
    machine.expect({"id": device["id"], "via": ["usb"], "status": None}, {"id": other["id"]})


SCENARIOS = {scenario.__name__: scenario for scenario in (unplugged, driver, identities, ipp_usb, ledm, network)}


def main() -> int:
    names = [name for name in os.environ.get("SCENARIOS", "").split(",") if name] or list(SCENARIOS)
    try:
        check(set(names) <= set(SCENARIOS), f"the scenarios are: {', '.join(SCENARIOS)}")
        start_node()
        for name in names:
            step(f"{name}, {time.monotonic():.0f} s after the boot")
            machine = Workstation()
            SCENARIOS[name](machine)
            machine.finish()
    except CheckFailed:
        print(run("journalctl", "--lines", "150", "--no-pager").stdout)
        traceback.print_exc()
        return 1

    print("usb-test: passed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
