"""A Windows machine: a Wine prefix with its installer, service manager and registry."""

import os
import re
import shutil
from pathlib import Path

from harness import Cli, Output, Workspace, check, http_get, run, wait

CONSOLE = "http://127.0.0.1:7480"
SERVICE_KEY = r"HKLM\System\CurrentControlSet\Services\Quire"
UPDATER_KEY = SERVICE_KEY + "Updater"
# The products with the UpgradeCode of quire.wxs, which the registry has in another order of digits.
RELATED_PRODUCTS_KEY = r"HKLM\Software\Microsoft\Windows\CurrentVersion\Installer\UpgradeCodes\C0A5B41FE0D6B0C4B975E3C1A7296D14"
# The exit status of msiexec for a refusal and for a failed step, as a Unix process passes it on.
INSTALL_FAILURES = (1603 % 256, 1627 % 256)


def windows_path(path: Path) -> str:
    return "Z:" + str(path).replace("/", "\\")


class Machine:
    def __init__(self, workspace: Workspace) -> None:
        self.workspace = workspace
        self.prefix = workspace.directory / "wine"
        self.drive = self.prefix / "drive_c"
        self.program_files = self.drive / "Program Files/Quire"
        self.program_data = self.drive / "ProgramData/Quire"
        self.quire = Cli(["wine", r"C:\Program Files\Quire\quire.exe"])
        self.updater = Cli(["wine", r"C:\Program Files\Quire\quire-updater.exe"])
        self.portable = Cli(["wine", workspace.directory / "current/quire.exe"])

    def boot(self) -> None:
        for name in ("DISPLAY", "WAYLAND_DISPLAY"):
            os.environ.pop(name, None)
        # Without .NET, a browser engine, and menu entries in the user's home directory.
        os.environ.update(WINEPREFIX=str(self.prefix), WINEDEBUG="-all", WINEDLLOVERRIDES="mscoree,mshtml,winemenubuilder.exe=")
        self.prefix.mkdir()
        run("wine", "winecfg", "-v", "win10").ok()
        run("wineserver", "-w").ok()
        shutil.copy(self.workspace.directory / "bcryptprimitives.dll", self.drive / "windows/system32")
        # A server that is not persistent ends the services together with the last ordinary process.
        run("wineserver", "-p").ok()
        run("wine", "wineboot").ok()

    def shut_down(self) -> None:
        run("wineserver", "-k")
        run("wineserver", "-w")

    def package(self, build: str) -> Path:
        """The installer `current`, `rebuilt` (the same version) or `newer`, or the stand-in's `10.0.0` or `11.0.0`."""
        return next((self.workspace.directory / build).glob("*.msi"))

    def msiexec(self, action: str, build: str, **properties: str) -> Output:
        assignments = [f"{name}={value}" for name, value in properties.items()]
        log = windows_path(self.workspace.log("msiexec"))
        return run("wine", "msiexec", action, windows_path(self.package(build)), "/qn", "/l*v", log, *assignments)

    def install(self, build: str = "current", **properties: str) -> None:
        self.msiexec("/i", build, **properties).ok()
        # When an upgrade removes the old product, Wine deletes this whole key, and with it the entry of the new one.
        for product in re.findall(r"\b[0-9A-F]{32}\b", run("wine", "reg", "query", r"HKLM\Software\Classes\Installer\Products").ok()):
            run("wine", "reg", "add", RELATED_PRODUCTS_KEY, "/v", product, "/f").ok()

    def install_fails(self, build: str = "current", **properties: str) -> None:
        output = self.msiexec("/i", build, **properties)
        check(output.status in INSTALL_FAILURES, output)

    def uninstall(self, build: str = "current") -> None:
        self.msiexec("/x", build).ok()
        self.await_services_removed()

    def await_services_removed(self) -> None:
        """A deleted service stays registered until its process has ended. An installation would take it for an existing one."""
        wait("the service to end", lambda: check(not self.service_processes(), "it still runs"))
        wait("the service's removal", lambda: check(not self.registry(SERVICE_KEY), "it is still registered"))
        wait("the updater's removal", lambda: check(not self.updater_processes() and not self.registry(UPDATER_KEY), "it is there"))

    def delete_data(self) -> None:
        shutil.rmtree(self.program_data)

    def secret(self, name: str, text: str) -> str:
        """Writes a secret to a file, and returns it as `@FILE`."""
        (self.drive / name).write_text(text)
        return f"@C:\\{name}"

    def shortcuts(self) -> list[Path]:
        # Wine's installer takes the user's Start menu, even for a per-machine package.
        return list(self.drive.glob("**/Start Menu/Programs/Quire console.lnk"))

    def registry(self, key: str) -> dict[str, tuple[str, str]]:
        """The type and data of each value of a key. Empty if there is no such key."""
        found = re.findall(r"^ {4}(.+?) {4}(REG_\w+) {4}(.*)$", run("wine", "reg", "query", key).stdout, re.MULTILINE)
        return {name: (kind, data) for name, kind, data in found}

    def installed_products(self) -> dict[str, str]:
        """The version of each Quire in the list of installed programs, by its key."""
        listing = run("wine", "reg", "query", r"HKLM\Software\Microsoft\Windows\CurrentVersion\Uninstall").stdout
        entries = {key: self.registry(key) for key in listing.splitlines() if key.endswith("}")}
        return {key: values["DisplayVersion"][1] for key, values in entries.items() if values.get("DisplayName") == ("REG_SZ", "Quire")}

    def start_service(self) -> None:
        run("wine", "net", "start", "Quire").ok()

    def stop_service(self) -> None:
        run("wine", "net", "stop", "Quire").ok()
        wait("the service to end", lambda: check(not self.service_processes(), "it still runs"))

    def service_processes(self) -> list[int]:
        return self.processes(b"quire.exe\0service\0run")

    def updater_processes(self) -> list[int]:
        return self.processes(b"quire-updater.exe\0run")

    def processes(self, command: bytes) -> list[int]:
        def command_line(process: Path) -> bytes:
            try:
                return (process / "cmdline").read_bytes()
            except OSError:
                return b""

        return [int(path.name) for path in Path("/proc").glob("[0-9]*") if command in command_line(path)]

    def await_console(self, path: str, status: int) -> None:
        wait(f"status {status} of {path}", lambda: check((got := http_get(CONSOLE + path))[0] == status, got))

    def service_log(self) -> str:
        return "".join(path.read_text(errors="replace") for path in sorted(self.program_data.glob("logs/*.log")))

    def check_log_lacks(self, secret: str) -> None:
        """Only the service's log: Wine's installer ignores MsiHiddenProperties, and logs every property."""
        check(self.service_log(), "the service has written no log")
        check(secret not in self.service_log(), "the service's log contains a secret")
