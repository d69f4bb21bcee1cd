"""Installs the MSI, forms a cluster, finds a simulated printer, upgrades and uninstalls.

On Windows, in an administrator's shell on a machine without Quire, after `pip install snmpsim pysmi cryptography`:

    python acceptance.py CURRENT.msi NEWER.msi WORK_DIRECTORY

quire.exe must be beside CURRENT.msi. `make windows-test` runs the same steps under Wine. All packets stay on loopback.
"""

import argparse
import json
import shutil
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from cluster import await_voters
from devices import ROOT, SNMPSIM, await_agent
from harness import CheckFailed, Cli, Command, Row, Workspace, check, run, step, wait
from wine import SERVICE_KEY, Machine, windows_path

PROGRAM = r"C:\Program Files\Quire\quire.exe"
PRINTER, HOST_WITHOUT_SNMP = "127.28.0.1", "127.28.0.2"
RECORDING = ROOT / "node/device/cases/acme-c1/device.snmprec"
NODES = ("service", "n2", "n3")


@dataclass(frozen=True)
class System:
    """What differs between Windows and Wine."""

    # Precedes the command line of a Windows program.
    prefix: Command
    path: Callable[[Path], str]
    snmpsim: Command
    # The checks of `quire doctor` that cannot pass.
    excused: tuple[str, ...] = ()


class Acceptance:
    def __init__(self, workspace: Workspace, system: System) -> None:
        self.workspace, self.system = workspace, system
        self.quire = Cli([*system.prefix, PROGRAM])

    def msiexec(self, action: str, package: Path, *properties: str) -> None:
        log = self.system.path(self.workspace.log(f"msiexec-{action[1:]}-{package.stem}"))
        run(*self.system.prefix, "msiexec", action, self.system.path(package), "/qn", "/l*v", log, *properties).ok()

    def start_printer(self) -> None:
        directory = self.workspace.directory / "printer"
        directory.mkdir()
        shutil.copy(RECORDING, directory / "public.snmprec")
        options = [f"--data-dir={directory}", f"--cache-dir={directory / 'cache'}", f"--agent-udpv4-endpoint={PRINTER}:161"]
        self.workspace.start("printer", *self.system.snmpsim, *options)
        await_agent(PRINTER)

    def add_node(self, program: Path, name: str, host: str) -> None:
        token = self.workspace.write(f"{name}.token", self.quire("token", "create").ok())
        options = ["--name", name, "--listen", f"{host}:7441", "--console", f"{host}:7481"]
        options += ["--join", "127.0.0.1:7440", "--token", f"@{self.system.path(token)}"]
        data = self.system.path(self.workspace.directory / f"portable-{name}")
        self.workspace.start(f"portable-{name}", *self.system.prefix, program, "--data-dir", data, "node", *options)

    def await_reading(self, after: str = "") -> Row:
        def read() -> Row:
            rows = self.quire.rows("devices")
            check([row.get("counters", {}).get("total") for row in rows] == [10_000] and rows[0]["metered_at"] > after, rows)
            return rows[0]

        return wait("a reading of the printer", read)

    def check_doctor(self) -> None:
        output = self.quire("doctor", "--format", "json")
        findings = [json.loads(line) for line in output.stdout.splitlines()]
        problems = [finding for finding in findings if finding["state"] == "problem" and finding["check"] not in self.system.excused]
        check(findings and not problems, problems or output)

    def run(self, current: Path, newer: Path) -> None:
        step("Install, and form a cluster with two further nodes")
        self.msiexec("/i", current, "CLUSTER=office", f"NODENAME={NODES[0]}", "NODEADDRESS=127.0.0.1:7440")
        await_voters(self.quire, NODES[0])
        # An upgrade could not replace the installed program while these nodes run it.
        for name, host in zip(NODES[1:], ("127.0.0.2", "127.0.0.3"), strict=True):
            self.add_node(current.with_name("quire.exe"), name, host)
        await_voters(self.quire, *NODES)

        step("Find a printer, and explain an address without SNMP")
        self.start_printer()
        settings = self.workspace.write("settings.toml", '[discovery]\nsegments = ["127.28.0.0/29"]\nlocal = false\n[metering]\nevery = "10s"\n')
        self.quire("settings", "apply", self.system.path(settings)).ok()
        printer = self.await_reading()
        (answer,) = self.quire.rows("why", HOST_WITHOUT_SNMP, "--ask")
        check(answer["cause"] == "snmp-off", answer)
        check(all("ping" in row["capabilities"] for row in self.quire.rows("members")), "a node may not ping")
        wait("`doctor` to find no problem", self.check_doctor)

        step("Upgrade")
        self.msiexec("/i", newer)
        await_voters(self.quire, *NODES)
        upgraded = self.await_reading()
        check(self.await_reading(after=upgraded["metered_at"])["id"] == printer["id"], "the printer is a new device")

        step("Uninstall")
        self.msiexec("/x", newer)
        wait("the service's removal", lambda: check(run(*self.system.prefix, "reg", "query", SERVICE_KEY).status != 0, "it is registered"))


def test_under_wine(workspace: Workspace, machine: Machine) -> None:
    snmpsim: Command = [SNMPSIM, "--process-user=root", "--process-group=root"]
    # Wine keeps no access list for a directory.
    system = System(["wine"], windows_path, snmpsim, excused=("data-directory",))
    Acceptance(workspace, system).run(machine.package("current"), machine.package("newer"))
    machine.await_services_removed()
    machine.delete_data()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name in ("current", "newer", "directory"):
        parser.add_argument(name, type=lambda text: Path(text).resolve())
    arguments = parser.parse_args()

    arguments.directory.mkdir(parents=True)
    workspace = Workspace(arguments.directory, arguments.current.parent)
    try:
        Acceptance(workspace, System([], str, ["snmpsim-command-responder"])).run(arguments.current, arguments.newer)
    except CheckFailed as failure:
        sys.exit(f"acceptance: {failure}")
    finally:
        workspace.kill_all()
    step("Passed")


if __name__ == "__main__":
    main()
