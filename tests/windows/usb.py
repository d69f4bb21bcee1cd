"""USB printers in the spooler. Wine has none, so this writes what Windows keeps about them into the registry."""

from harness import Workspace, check, run, step, wait
from wine import Machine, windows_path

CONTROL_SET = r"HKEY_LOCAL_MACHINE\System\CurrentControlSet"
PRINTER_CLASS = "{4d36e979-e325-11ce-bfc1-08002be10318}"
# The keys of the device properties Parent and BusReportedDeviceDesc.
PARENT, PRODUCT = r"{4340a6c5-93fa-4706-972c-7b648008a5a7}\0008", r"{540b947e-8b40-45bc-a8a2-6a0b894cbda2}\0004"
CLASS_DRIVER = "Microsoft IPP Class Driver"

# Lines of a .reg file.
Lines = list[str]


def queue(name: str, port: str) -> Lines:
    values = {"Name": name, "Port": port, "Printer Driver": CLASS_DRIVER, "Print Processor": "WinPrint", "Datatype": "RAW"}
    return [rf"[{CONTROL_SET}\Control\Print\Printers\{name}]", *(f'"{key}"="{value}"' for key, value in values.items())]


def device(instance_id: str, properties: dict[str, str]) -> Lines:
    key = rf"{CONTROL_SET}\Enum\{instance_id}"
    lines = [f"[{key}]", f'"ClassGUID"="{PRINTER_CLASS}"']
    for name, text in properties.items():
        data = f"{text}\0".encode("utf-16-le").hex(",")
        lines += [rf"[{key}\Properties\{name}]", f"@=hex(ffff0012):{data}"]
    return lines


def printer_port(model: str, port: str, parent: str) -> Lines:
    instance_id = rf"USBPRINT\{model}\7&1A2B3C&0&{port}"
    return [*device(instance_id, {PARENT: parent}), rf"[{CONTROL_SET}\Enum\{instance_id}\Device Parameters]", f'"PortName"="{port}"']


def test(workspace: Workspace, machine: Machine) -> None:
    step("List USB printers with a class driver: a plain one, one that also scans, and one that only its queue names")
    plain = r"USB\VID_04F9&PID_00A0\E78252A1N123456"
    composite, interface = r"USB\VID_03F0&PID_612A\PHB1234567", r"USB\VID_03F0&PID_612A&MI_01\6&2B3C4D&0&0001"
    lines = [
        *queue("Brother upstairs", "USB001"),
        *device(plain, {PRODUCT: "HL-L2350DW series"}),
        *printer_port("BROTHERHL-L2350DW_SERIES", "USB001", plain),
        *queue("Room 204", "USB002"),
        *device(composite, {PRODUCT: "HP LaserJet MFP M426fdn"}),
        *device(interface, {PARENT: composite, PRODUCT: "Printer"}),
        *printer_port("HPLASERJET_MFP_M426FDN", "USB002", interface),
        *queue("Canon MF240 Series", "USB003"),
    ]
    run("wine", "reg", "import", windows_path(workspace.write("usb.reg", "\n".join(["REGEDIT4", "", *lines, ""])))).ok()

    found = machine.portable.rows("discover", "127.27.0.1", "--local", "--retries", "0")
    facts = {(row["vendor"], row["model"], row.get("serial")) for row in found}
    expected = {
        ("Brother", "HL-L2350DW series", "E78252A1N123456"),
        ("HP", "HP LaserJet MFP M426fdn", "PHB1234567"),
        ("Canon", "Canon MF240 Series", None),
    }
    check(facts == expected and len(found) == len(expected), found)

    step("The service lists them, and says why they have no meters")
    machine.install(CLUSTER="office", NODEADDRESS="127.0.0.1:7440")
    settings = windows_path(workspace.write("settings.toml", '[discovery]\nsegments = ["127.27.0.0/30"]\n'))
    wait("the node", lambda: machine.quire("settings", "apply", settings).ok())

    def are_listed() -> None:
        rows = machine.quire.rows("devices")
        check({(row["vendor"], row["model"], row.get("serial")) for row in rows} == expected, rows)
        check(all("type in its meters" in row.get("web_problem", "") for row in rows), rows)

    wait("the printers", are_listed)
    machine.uninstall()
    machine.delete_data()
    run("wine", "reg", "delete", rf"{CONTROL_SET}\Control\Print\Printers", "/f").ok()
