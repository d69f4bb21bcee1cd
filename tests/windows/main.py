"""Runs the parts of the test, inside the namespaces that run.sh creates."""

import argparse
import json
import sys
import time
from pathlib import Path

import acceptance
import causes
import cluster
import discover
import installer
import service
import updater
import usb
from harness import CheckFailed, Workspace, run, step
from wine import Machine

PARTS = {
    "discover": discover.test,
    "usb": usb.test,
    "causes": causes.test,
    "installer": installer.test,
    "cluster": cluster.test,
    "enroll": cluster.test_enroll,
    "acceptance": acceptance.test_under_wine,
    "service": service.test,
    "updater": updater.test,
}


def interfaces() -> list[str]:
    """The interfaces that are up, but for loopback."""
    return [link["ifname"] for link in json.loads(run("ip", "-json", "link", "show", "up").ok()) if link.get("ifname", "lo") != "lo"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path)
    parser.add_argument("programs", type=Path)
    parser.add_argument("parts", nargs="*")
    arguments = parser.parse_args()
    if unknown := set(arguments.parts) - PARTS.keys():
        parser.error(f"no such part: {', '.join(unknown)}; choose from {', '.join(PARTS)}")
    if interfaces():
        sys.exit("windows-test: this network namespace has interfaces; start the test with run.sh")
    run("ip", "link", "set", "lo", "up").ok()

    workspace = Workspace(arguments.directory, arguments.programs)
    machine = Machine(workspace)
    try:
        step("Start Wine")
        machine.boot()
        for part in arguments.parts or PARTS:
            began = time.monotonic()
            PARTS[part](workspace, machine)
            for name in interfaces():
                run("ip", "link", "delete", name).ok()
            workspace.kill_all()
            print(f"{part}: passed in {time.monotonic() - began:.0f} s")
    except CheckFailed as failure:
        print("The end of the service's log:", *machine.service_log().splitlines()[-30:], sep="\n")
        sys.exit(f"windows-test: {failure}")
    finally:
        workspace.kill_all()
        machine.shut_down()
    for line in workspace.skipped:
        print(f"skipped: {line}")
    step(f"Passed; skipped steps: {len(workspace.skipped)}")


if __name__ == "__main__":
    main()
