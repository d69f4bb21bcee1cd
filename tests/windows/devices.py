"""Simulated devices and their networks."""

import json
import os
import shutil
import socket
import struct
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from ipaddress import IPv4Address
from pathlib import Path

from harness import CheckFailed, Command, Workspace, check, run, wait

ROOT = Path(__file__).resolve().parents[2]
RECORDINGS = Path(os.environ.get("QUIRE_DEVICES", ROOT / "../shared/devices"))
SNMPSIM = Path(os.environ.get("QUIRE_SNMPSIM", ROOT / "target/snmpsim-venv"), "bin/snmpsim-command-responder")
# An SNMPv1 GETNEXT of 1.3.6.1 with the community `public`.
PROBE = bytes.fromhex("3021 020100 04067075626c6963 a114 020101 020100 020100 3009 3007 06032b0601 0500")

# This machine's link, its router, and the network behind that.
LINK, ROUTER, ROUTED = "10.77.0.0/24", "10.77.0.254", "10.77.1.0/24"
PRINTERS_PER_NETWORK = 4

# The content type and body, by path.
Pages = dict[str, tuple[str, bytes]]


def has_recordings() -> bool:
    return (RECORDINGS / "expected.json").is_file()


def await_agent(address: str) -> None:
    def ask() -> None:
        with socket.socket(type=socket.SOCK_DGRAM) as probe:
            probe.settimeout(1)
            try:
                probe.sendto(PROBE, (address, 161))
                probe.recv(2048)
            except OSError as error:
                raise CheckFailed(str(error)) from None

    wait(f"the SNMP agent on {address}", ask)


def start_fleet(workspace: Workspace, base: str, printers: int, namespace: Command = ()) -> None:
    options = ["--base", base, "--port", "161", "--printers", str(printers), "--others", "0", "--any-address"]
    workspace.start(f"fleet-{base}", *namespace, workspace.programs / "quire-fleet", *options)
    await_agent(base)


def serve_recordings(workspace: Workspace, base: str, spacing: int) -> dict[str, str]:
    """Serves each recording on an address of its own. Returns the printers' file names by address."""
    printers = [RECORDINGS / "recordings" / name for name in sorted(json.loads((RECORDINGS / "expected.json").read_text()))]
    # A file with `@` in its name is another SNMP context of a device.
    files = [path for path in [*printers, *sorted(RECORDINGS.glob("not-printers/*"))] if path.suffix == ".snmprec" and "@" not in path.name]
    served = {str(IPv4Address(base) + spacing * index): path for index, path in enumerate(files)}
    directory = workspace.directory / "snmpsim"
    options = [f"--cache-dir={directory}/cache", "--process-user=root", "--process-group=root"]
    options += ["--logging-method=stderr", "--log-level=error"]
    for address, path in served.items():
        (directory / address).mkdir(parents=True)
        shutil.copy(path, directory / address / "public.snmprec")
        options += ["--v3-engine-id=auto", f"--data-dir={directory / address}", f"--agent-udpv4-endpoint={address}:161"]
    workspace.start("snmpsim", SNMPSIM, *options)
    await_agent(list(served)[-1])
    return {address: path.name for address, path in served.items() if path in printers}


def ipp_response(model: str, serial: str) -> bytes:
    """A response to Get-Printer-Attributes."""

    def attribute(tag: int, name: str, value: str) -> bytes:
        return struct.pack(">BH", tag, len(name)) + name.encode() + struct.pack(">H", len(value)) + value.encode()

    operation = attribute(0x47, "attributes-charset", "utf-8") + attribute(0x48, "attributes-natural-language", "en")
    device_id = f"MFG:{model.split()[0]};MDL:{model};SN:{serial};"
    printer = attribute(0x41, "printer-make-and-model", model) + attribute(0x41, "printer-device-id", device_id)
    return struct.pack(">HHI", 0x0200, 0, 1) + b"\x01" + operation + b"\x04" + printer + b"\x03"


def recorded_pages(directory: Path) -> Pages:
    paths = json.loads((directory / "meta.json").read_text())["paths"]
    files = {url.partition("?")[0]: (entry.get("content_type") or "text/html", directory / entry["file"]) for url, entry in paths.items()}
    return {path: (content_type, file.read_bytes()) for path, (content_type, file) in files.items()}


@contextmanager
def web_server(address: str, port: int, pages: Pages, ipp: bytes = b"") -> Iterator[None]:
    """Answers GET with `pages`, and POST with the response `ipp`."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def reply(self, content: tuple[str, bytes] | None) -> None:
            content_type, body = content or ("text/plain", b"")
            self.send_response(200 if content else 404)
            self.send_header("Content-Type", content_type)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def do_GET(self) -> None:
            self.reply(pages.get(self.path.partition("?")[0]))

        def do_POST(self) -> None:
            request = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            # Bytes 4 to 7 are the request's id.
            self.reply(("application/ipp", ipp[:4] + request[4:8] + ipp[8:]) if ipp else None)

        def log_message(self, format: str, *arguments: object) -> None:
            pass

    with ThreadingHTTPServer((address, port), Handler) as server:
        threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.1}, daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()


def new_namespace(workspace: Workspace) -> tuple[int, Command]:
    """A further network namespace: the process that holds it, and the prefix for commands in it."""
    holder = workspace.start("namespaces", "unshare", "--net", "sleep", "infinity").pid
    wait("a namespace", lambda: check(os.readlink(f"/proc/{holder}/ns/net") != os.readlink("/proc/self/ns/net"), "not yet"))
    return holder, ["nsenter", f"--net=/proc/{holder}/ns/net"]


@dataclass(frozen=True)
class Network:
    """The prefixes for commands on the router, which also has the printers of LINK, and on the printers of ROUTED."""

    router: Command
    far: Command


def icmp_count(name: str, namespace: Command = ()) -> int:
    """A counter of the kernel, such as `InEchos`."""
    lines = run(*namespace, "cat", "/proc/net/snmp").ok().splitlines()
    names, values = (line.split() for line in lines if line.startswith("Icmp:"))
    return int(values[names.index(name)])


def build_network(workspace: Workspace) -> Network:
    """Connects this machine to LINK, and through ROUTER to ROUTED. Each has printers from its address 101 on."""
    (router_pid, router), (far_pid, far) = new_namespace(workspace), new_namespace(workspace)
    hosts = range(101, 101 + PRINTERS_PER_NETWORK)

    def ip(namespace: Command, *commands: str) -> None:
        for command in ("link set lo up", *commands):
            run(*namespace, "ip", *command.split()).ok()

    ip([], f"link add eth0 type veth peer name lan0 netns {router_pid}", "address add 10.77.0.1/24 dev eth0", "link set eth0 up")
    ip(router, f"link add lan1 type veth peer name eth0 netns {far_pid}", "link set lan0 up", "link set lan1 up")
    ip(router, f"address add {ROUTER}/24 dev lan0", "address add 10.77.1.254/24 dev lan1")
    ip(router, *(f"address add 10.77.0.{host}/24 dev lan0" for host in hosts))
    ip(far, "link set eth0 up", *(f"address add 10.77.1.{host}/24 dev eth0" for host in hosts), f"route add {LINK} via 10.77.1.254")
    ip([], f"route add {ROUTED} via {ROUTER}")
    run(*router, "sh", "-c", "echo 1 >/proc/sys/net/ipv4/ip_forward && echo 0 >/proc/sys/net/ipv4/icmp_ratelimit").ok()
    start_fleet(workspace, "10.77.0.101", PRINTERS_PER_NETWORK, router)
    start_fleet(workspace, "10.77.1.101", PRINTERS_PER_NETWORK, far)
    return Network(router, far)
