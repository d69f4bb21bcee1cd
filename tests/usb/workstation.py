"""The guest as a scenario uses it: its USB ports, its print queues and its node."""

import json
from pathlib import Path
from urllib.parse import quote

from emulated import EmulatedPrinter
from harness import Cli, Row, check, run, wait
from usbip import Connection

USB_DEVICES = Path("/sys/bus/usb/devices")

quire = Cli(["quire", "--data-dir", "/var/lib/quire"])


def systemctl(*arguments: str) -> None:
    run("systemctl", *arguments).ok()


def apply_settings(*segments: str) -> None:
    path = Path("/run/settings.toml")
    path.write_text(f'[metering]\nevery = "10s"\n\n[discovery]\nsegments = {json.dumps(segments)}\n')
    wait("the node to take its settings", lambda: quire("settings", "apply", path).ok())


def start_node() -> None:
    Path("/etc/quire").mkdir()
    Path("/etc/quire/node.env").write_text("QUIRE_ADVERTISE=127.0.0.1:7440\nQUIRE_INIT=Office\n")
    run("systemd-sysusers").ok()

    systemctl("daemon-reload")
    systemctl("start", "quire-usb.socket", "quire")
    apply_settings()


def add_queue(name: str, printer: EmulatedPrinter) -> None:
    """The queue is paused."""
    run("lpadmin", "-p", name, "-v", f"usb://{printer.maker}/{quote(printer.model)}?serial={printer.usb_serial}").ok()


def wait_for_usblp(port: int) -> None:
    driver = USB_DEVICES / f"1-{port}:1.0/driver"
    wait(f"usblp on port {port}", lambda: check(driver.resolve().name == "usblp", "it does not have the printer"))


def unbind_usblp(port: int) -> None:
    """Takes the printer from its driver, as CUPS does for a job. The kernel then no longer shows its IEEE 1284 id."""
    wait_for_usblp(port)
    Path("/sys/bus/usb/drivers/usblp/unbind").write_text(f"1-{port}:1.0")


def value_at(device: Row, path: str) -> object:
    """The value at a path such as `counters.total`; None if it is absent."""
    value: object = device
    for key in path.split("."):
        value = value.get(key) if isinstance(value, dict) else None
    return value


class Workstation:
    """The printers of one scenario. The devices that the node had before are left out of all listings."""

    def __init__(self) -> None:
        self.earlier_ids = {device["id"] for device in wait("the node", lambda: quire.rows("devices"))}
        self.connections: dict[int, Connection] = {}
        self.printers: list[EmulatedPrinter] = []

    def plug(self, port: int, printer: EmulatedPrinter) -> None:
        self.connections[port] = Connection(printer, port)
        self.printers.append(printer)
        wait(f"a device on port {port}", lambda: check((USB_DEVICES / f"1-{port}:1.0").exists(), "it has no interface"))

    def unplug(self, port: int) -> None:
        self.connections.pop(port).detach()
        wait(f"port {port} to be free", lambda: check(not (USB_DEVICES / f"1-{port}").exists(), "it has a device"))

    def finish(self) -> None:
        for port in list(self.connections):
            self.unplug(port)
        for printer in self.printers:
            check(not printer.misused_endpoints, f"the print channel was used: {printer}")

    def devices(self) -> list[Row]:
        return [device for device in quire.rows("devices") if device["id"] not in self.earlier_ids]

    def expect(self, *wanted: Row) -> list[Row]:
        """Waits for exactly these devices, and returns them in this order. Each is given by some paths and their values."""

        def attempt() -> list[Row]:
            listed = self.devices()
            unmatched = list(listed)
            matched = []
            for values in wanted:
                fitting = [it for it in unmatched if all(value_at(it, path) == value for path, value in values.items())]
                check(fitting, listed)
                matched.append(fitting[0])
                unmatched.remove(fitting[0])

            check(not unmatched, listed)
            return matched

        return wait(f"the devices {wanted}", attempt)


def read_again(device: Row) -> None:
    """Returns after a scan that began after this call. The first request may be answered by one that began before."""
    for _ in range(2):
        wait(f"a reading of {device['id']}", lambda: quire("read", "--wait", device["id"]).ok())


def wait_for_problem(words: str) -> None:
    def attempt() -> None:
        report = quire("doctor", "--format", "json")
        check(words in report.stdout, report)

    wait(f"doctor to say `{words}`", attempt)
