"""The service's configuration through a repair and an upgrade, with the stand-in for quire.exe."""

from harness import Workspace, check, run, step
from installer import check_installed, check_removed, check_tables
from wine import SERVICE_KEY, Machine, windows_path


def test(workspace: Workspace, machine: Machine) -> None:
    step("Install the stand-in; updates are off")
    check_tables(machine.package("10.0.0"))
    machine.install("10.0.0")
    check_installed(machine, "10.0.0")
    check("Updates are off" in machine.updater("status").ok(), "updates are on without a publisher")

    step("A browser inherits its DevTools pipes")
    check((echo := machine.quire("browser", windows_path(workspace.directory / "pipe_echo.exe"))).ok() == "ping", echo)

    step("A repair runs no program, and keeps the service's settings")
    run("wine", "reg", "add", SERVICE_KEY, "/v", "SetByAdmin", "/d", "kept").ok()
    settings = machine.registry(SERVICE_KEY)
    (machine.program_data / "logs").rmdir()
    (machine.program_files / "LICENSES.txt").unlink()
    publisher = (workspace.directory / "10.0.0/publisher.pub").read_text().strip()
    machine.install("10.0.0", REINSTALL="ALL", REINSTALLMODE="omus", PUBLISHER=publisher)
    check_installed(machine, "10.0.0")
    check(not (machine.program_data / "logs").exists(), "the repair ran `service configure`")
    check("Updates are off" in machine.updater("status").ok(), "the repair trusted a publisher")

    step("An upgrade keeps the service, and stops it in good order")
    (machine.program_data / "data/stopped").unlink(missing_ok=True)
    machine.install("11.0.0")
    check_installed(machine, "11.0.0")
    check(machine.quire("--version").ok() == "quire 11.0.0\n", "the program was not replaced")
    check(machine.registry(SERVICE_KEY) == settings, machine.registry(SERVICE_KEY))
    check((machine.program_data / "data/stopped").read_text() == "10.0.0", "the node was killed")
    machine.install_fails("10.0.0")
    machine.uninstall("11.0.0")
    check_removed(machine)
    machine.delete_data()
