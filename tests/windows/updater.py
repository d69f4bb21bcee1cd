"""quire-updater.exe as a service. The stand-in for quire.exe reports its health, and this test stages releases for it."""

import json
import os
import shutil
import signal
from pathlib import Path

from harness import Row, Workspace, check, run, step, wait
from installer import check_removed, check_rolled_back
from wine import Machine

MANIFEST_SCRIPT = Path(__file__).parents[2] / "deploy/dist/manifest.sh"
FINAL_PHASES = ("installed", "rolled_back", "refused")


def sign_release(workspace: Workspace, version: str, behaviour: str, key: str = "publisher.pem") -> None:
    """The version has six characters, and the behaviour seven."""
    program = workspace.directory / "release.exe"
    program.write_bytes((workspace.directory / "stand-in.exe").read_bytes().replace(b"00.0.0 healthy", f"{version} {behaviour}".encode()))
    signer = f"RELEASE_KEY={workspace.directory / key}"
    run("env", signer, MANIFEST_SCRIPT, version, "x86_64-windows", workspace.directory / version, program).ok()


def request(machine: Machine, version: str) -> None:
    name, staging = machine.workspace.directory / version / f"quire-{version}-x86_64-windows", machine.program_data / "data/update"
    staging.mkdir(exist_ok=True)
    shutil.copy(f"{name}.bin", staging / "program")
    manifest, signature = (list(Path(f"{name}.manifest.{extension}").read_bytes()) for extension in ("json", "sig"))
    (staging / "partial").write_text(json.dumps({"id": version, "release": {"manifest": manifest, "signature": signature}}))
    (staging / "partial").replace(staging / "request.json")


def await_phase(machine: Machine, version: str, *phases: str) -> Row:
    def reached() -> Row:
        file = machine.program_files / "updater/status.json"
        try:
            status: Row = json.loads(file.read_text())
        except FileNotFoundError:
            status = {}
        check(status.get("id") == version and status["phase"] in phases, status)
        return status

    return wait(f"the update to {version}", reached)


def check_result(machine: Machine, version: str, phase: str, reason: str, running: str) -> None:
    status = await_phase(machine, version, *FINAL_PHASES)
    check(status["phase"] == phase and reason in (status["reason"] or ""), status)
    check((output := machine.quire("--version")).ok() == f"quire {running}\n", output)
    health = machine.program_data / "data/update/health.json"
    wait(f"release {running} to run", lambda: check(running in health.read_text() and machine.service_processes(), health.read_text()))


def test(workspace: Workspace, machine: Machine) -> None:
    step("PUBLISHER turns updates on; a mistyped key fails the installation")
    machine.install_fails("10.0.0", PUBLISHER="mistyped")
    check_rolled_back(machine)
    # The stand-in cannot be set up, so this fails when both services run.
    machine.install_fails("10.0.0", CLUSTER="office")
    check_rolled_back(machine)
    publisher = (workspace.directory / "10.0.0/publisher.pub").read_text().strip()
    machine.install("10.0.0", PUBLISHER=publisher)
    check(publisher in machine.updater("enable", "--settle", "1s").ok(), "the key is not trusted")

    step("Update, while a command keeps quire.exe in use")
    workspace.start("command", *machine.quire.prefix, "wait")
    wait("the command", lambda: check("waiting" in workspace.log("command").read_text(), "it has not started"))
    request(machine, "11.0.0")
    check_result(machine, "11.0.0", "installed", "", running="11.0.0")
    check((machine.program_data / "data/stopped").read_text() == "10.0.0", "the node was killed")
    wait("the version", lambda: check(list(machine.installed_products().values()) == ["11.0.0"], machine.installed_products()))
    workspace.kill_all()

    step("Refuse an older release, another publisher's, and a repair with the older program")
    request(machine, "10.0.0")
    check_result(machine, "10.0.0", "refused", "11.0.0", running="11.0.0")
    run("openssl", "genpkey", "-algorithm", "ed25519", "-out", workspace.directory / "other.pem").ok()
    sign_release(workspace, "12.0.0", "healthy", key="other.pem")
    request(machine, "12.0.0")
    machine.install_fails("10.0.0", REINSTALL="ALL", REINSTALLMODE="amus")
    check_result(machine, "12.0.0", "refused", "trust", running="11.0.0")

    step("Roll back a release that crashes")
    sign_release(workspace, "13.0.0", "crashes")
    request(machine, "13.0.0")
    check_result(machine, "13.0.0", "rolled_back", "", running="11.0.0")

    step("Roll back a release that reads no device, after a kill of the updater in its trial")
    sign_release(workspace, "14.0.0", "offline")
    request(machine, "14.0.0")
    await_phase(machine, "14.0.0", "trial")
    (process,) = machine.updater_processes()
    os.kill(process, signal.SIGKILL)
    machine.updater("enable", "--trial", "3s", "--no-start").ok()
    # Wine does not restart a service.
    wait("the updater's restart", lambda: check(machine.updater("enable").ok() and set(machine.updater_processes()) - {process}, "not yet"))
    check_result(machine, "14.0.0", "rolled_back", "has not read a device", running="11.0.0")

    step("The installer of the updated version keeps the key; a removal leaves no file")
    machine.install("11.0.0")
    check(publisher in machine.updater("status").ok(), "the upgrade lost the key")
    machine.uninstall("11.0.0")
    check_removed(machine)
    machine.delete_data()
