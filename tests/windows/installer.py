"""The installer on a single machine: install, repair, replace and remove."""

import re
import shutil
from pathlib import Path

from harness import Workspace, check, run, step, wait
from wine import CONSOLE, SERVICE_KEY, Machine

EVENT_SOURCE_KEY = r"HKLM\System\CurrentControlSet\Services\EventLog\Application\Quire"
ENVIRONMENT_KEY = r"HKLM\System\CurrentControlSet\Control\Session Manager\Environment"

SECRETS = {"TOKEN", "ENROLL", "PROXY"}
# Of the table CustomAction: the width of its column Target, and bits of its column Type.
MAX_COMMAND_LENGTH = 255
DEFERRED_AS_SYSTEM, HIDE_TARGET = 0xC00, 0x2000


def path_entries(machine: Machine) -> list[str]:
    return machine.registry(ENVIRONMENT_KEY)["PATH"][1].split(";")


def check_installed(machine: Machine, build: str = "current") -> None:
    signed = machine.workspace.directory / build / "quire.exe"
    check((machine.program_files / "quire.exe").stat().st_size == signed.stat().st_size, "another program is installed")
    licenses = (machine.program_files / "LICENSES.txt").read_text()
    for library in ("rocksdb", "windows-service", "mingw-w64", "libgcc"):
        check(f"\n{library} " in licenses, f"LICENSES.txt lacks {library}")
    check(any("service open".encode("utf-16-le") in path.read_bytes() for path in machine.shortcuts()), "no Start menu entry")
    check(path_entries(machine).count("C:\\Program Files\\Quire\\") == 1, path_entries(machine))
    check(len(machine.installed_products()) == 1, machine.installed_products())

    service = {name: data for name, (_, data) in machine.registry(SERVICE_KEY).items()}
    # Wine's installer does not put the path in quotes.
    check(service.get("ImagePath", "").replace('"', "") == r"C:\Program Files\Quire\quire.exe service run", service)
    check(service["ObjectName"] == r"NT AUTHORITY\LocalService" and service["Start"] == "0x2", service)
    source = machine.registry(EVENT_SOURCE_KEY)
    check(source.get("EventMessageFile") == ("REG_EXPAND_SZ", r"%SystemRoot%\System32\EventCreate.exe"), source)
    check(source["TypesSupported"] == ("REG_DWORD", "0x7"), source)
    check(len(machine.service_processes()) == 1, "the service does not run")
    wait("the updater", lambda: check(len(machine.updater_processes()) == 1, "it does not run"))


def check_version_resources(machine: Machine) -> None:
    version = machine.quire("--version").ok().split()[1]
    for name in ("quire.exe", "quire-updater.exe"):
        resource = run("x86_64-w64-mingw32-windres", "--input-format", "coff", machine.program_files / name).ok()
        check(f'"ProductVersion", "{version}"' in resource and f'"OriginalFilename", "{name}"' in resource, resource)


def check_removed(machine: Machine) -> None:
    machine.await_services_removed()
    check(not machine.program_files.exists() and not machine.shortcuts(), "files are left")
    check(not machine.registry(EVENT_SOURCE_KEY) and not machine.installed_products(), "registry keys are left")
    entries = path_entries(machine)
    check(entries != [""] and not any("Quire" in entry for entry in entries), entries)


def check_rolled_back(machine: Machine) -> None:
    """Wine deletes quire.exe before it runs the rollback action, which would remove the updater's directory."""
    if machine.program_files.exists():
        check([path.name for path in machine.program_files.iterdir()] == ["updater"], "files are left")
        shutil.rmtree(machine.program_files)
    check_removed(machine)


def await_cluster(machine: Machine, cluster: str, node: str) -> None:
    def leads() -> None:
        status = machine.quire.status()
        check((status["cluster"], status["node"], status["role"]) == (cluster, node, "leader"), status)

    wait(f"the cluster {cluster}", leads)


def start_menu_page(machine: Machine) -> str:
    """The page that the Start menu entry gives to the browser."""
    page = machine.drive / "open.html"
    page.write_text("")
    machine.quire("service", "open", rf"C:\{page.name}").ok()
    return page.read_text()


def check_tables(package: Path) -> None:
    """What Windows Installer acts on, and Wine ignores."""

    def table(name: str) -> dict[str, list[str]]:
        rows = [line.split("\t") for line in run("msiinfo", "export", package, name).ok().splitlines()[3:]]
        return {row[0]: row[1:] for row in rows}

    properties, actions = table("Property"), table("CustomAction")
    for action, (kind, _, command, *_) in actions.items():
        used = set(re.findall(r"\[(\w+)\]", command))
        check(len(command) <= MAX_COMMAND_LENGTH, f"the command of {action} is too long")
        check(int(kind) & DEFERRED_AS_SYSTEM == DEFERRED_AS_SYSTEM, f"{action} would run without elevation")
        check(used <= set(properties["SecureCustomProperties"][0].split(";")), f"a property of {action} is not secure")
        check(not used & SECRETS or int(kind) & HIDE_TARGET, f"the command of {action} would be logged")
    check(SECRETS <= set(properties["MsiHiddenProperties"][0].split(";")), "a secret property would be logged")
    sequence = table("InstallExecuteSequence")
    order = sorted(sequence, key=lambda action: int(sequence[action][1]))
    check(order[-3:] == ["InstallExecute", "RemoveExistingProducts", "InstallFinalize"], order)
    for action in actions:
        check(sequence[action][0].startswith(("NOT Installed", "$Program=2")), f"{action} would run in a repair")


def test(workspace: Workspace, machine: Machine) -> None:
    step("Check the installer's tables")
    check_tables(machine.package("current"))

    step("Refuse properties that contradict each other")
    machine.install_fails(CLUSTER="office", JOIN="127.0.0.2:7440", TOKEN="none")
    machine.install_fails(JOIN="127.0.0.2:7440")
    check_removed(machine)
    check(not machine.program_data.exists(), "a refused installation has written data")

    step("Install silently; the service waits to be set up")
    machine.install()
    check_installed(machine)
    check_version_resources(machine)
    machine.await_console("/livez", 200)
    machine.await_console("/readyz", 503)
    code = machine.quire("login-link").ok().partition("/setup?code=")[2].split()[0]
    machine.await_console(f"/setup?code={code}", 200)
    machine.check_log_lacks(code)
    check(code in start_menu_page(machine), "the Start menu entry does not lead to the set-up page")

    step("A repair restores files, keeps the configuration, and ignores properties")
    config = machine.program_data / "node.toml"
    edited = 'name = "edited"\n' + config.read_text()
    config.write_text(edited)
    (machine.program_files / "LICENSES.txt").unlink()
    machine.install(REINSTALL="ALL", REINSTALLMODE="omus", CLUSTER="repaired")
    check_installed(machine)
    machine.await_console("/readyz", 503)
    machine.quire("init", "office", "--advertise", "127.0.0.1:7440").ok()
    await_cluster(machine, "office", "edited")
    check(f"{CONSOLE}/login" in (page := start_menu_page(machine)), page)

    step("A mistake in node.toml ends the service, and is logged")
    machine.stop_service()
    config.write_text("misspelt = 1\n")
    run("wine", "net", "start", "Quire")
    wait("the error in the log", lambda: check("misspelt" in machine.service_log(), "it is not there"))
    wait("the service to end", lambda: check(not machine.service_processes(), "it still runs"))
    config.write_text(edited)
    machine.start_service()

    step("Replace it with another build of the same version, and with a newer one; refuse an older one")
    for build in ("rebuilt", "newer"):
        products, processes = machine.installed_products(), machine.service_processes()
        machine.install(build, CLUSTER="ignored")
        check_installed(machine)
        check(machine.installed_products().keys() != products.keys() and machine.service_processes() != processes, "nothing was replaced")
        await_cluster(machine, "office", "edited")
    machine.install_fails("current")
    check(list(machine.installed_products().values()) == ["99.0.0"], machine.installed_products())

    step("Remove it, and install it again: the data stays")
    machine.uninstall("newer")
    check_removed(machine)
    check(config.read_text() == edited, "node.toml has changed")
    machine.install()
    await_cluster(machine, "office", "edited")
    machine.uninstall()
    machine.delete_data()

    step("Create a cluster with CLUSTER")
    machine.install(CLUSTER="Acme Berlin", NODENAME="first", ZONE="basement", NODEADDRESS="127.0.0.1:7440")
    await_cluster(machine, "Acme Berlin", "first")
    (member,) = machine.quire.rows("members")
    check((member["zone"], member["address"]) == ("basement", "127.0.0.1:7440"), member)
    machine.uninstall()
    machine.delete_data()
