"""An emulated USB printer: its descriptors, its control requests, and the web server behind its HTTP interfaces."""

import contextlib
import http.client
import io
import socket
import struct
import threading
from collections.abc import Sequence
from dataclasses import dataclass, field

from usbip import Setup

# Class, subclass and protocol.
Interface = tuple[int, int, int]
PRINT_CHANNEL = (0x07, 1, 2)
IPP = (0x07, 1, 4)
LEDM = (0xFF, 4, 1)
PROPRIETARY = (0xFF, 0, 0)

HP_VENDOR_ID = 0x03F0
# No driver of the kernel takes a device for having this id.
TEST_VENDOR_ID = 0x1209

# Requests by their type and number.
GET_DESCRIPTOR = (0x80, 6)
GET_DEVICE_ID = (0xA1, 0)
FIXED_ANSWERS = {
    (0x80, 0): bytes(2),  # GET_STATUS
    (0x80, 8): bytes([1]),  # GET_CONFIGURATION
    (0x00, 9): b"",  # SET_CONFIGURATION
    (0x01, 11): b"",  # SET_INTERFACE
    (0x02, 1): b"",  # CLEAR_FEATURE
    (0x21, 2): b"",  # SOFT_RESET
    (0x23, 2): b"",  # SOFT_RESET, as version 1.0 of the class has it
}

DEVICE, CONFIGURATION, STRING, INTERFACE, ENDPOINT = range(1, 6)


def descriptor(kind: int, content: bytes) -> bytes:
    return bytes([2 + len(content), kind]) + content


def nested_xml(path: str, content: object) -> str:
    """The elements of a path such as `a/b`, around the content."""
    for name in reversed(path.split("/")):
        content = f"<{name}>{content}</{name}>"
    return str(content)


def ipp_attribute(tag: int, name: str, value: bytes) -> bytes:
    return bytes([tag]) + b"".join(len(part).to_bytes(2) + part for part in (name.encode(), value))


def read_body(stream: io.BufferedReader) -> bytes:
    """Reads what follows an HTTP request's first line."""
    headers = http.client.parse_headers(stream)
    if headers["Transfer-Encoding"] != "chunked":
        return stream.read(int(headers.get("Content-Length", "0")))

    body = b""
    while True:
        size = int(stream.readline(), 16)
        body += stream.read(size)
        stream.readline()
        if size == 0:
            return body


@dataclass
class EmulatedPrinter:
    """Interface n has the bulk endpoints of the number n + 1. Only its pages have a meter, as on real printers."""

    maker: str
    model: str
    usb_serial: str = ""
    # In its IEEE 1284 id and on its pages.
    serial: str = ""
    interfaces: Sequence[Interface] = (PRINT_CHANNEL,)
    total: int = 0
    ledm_status: str = "ready"
    # The endpoints without a web server on which the host has read or written.
    misused_endpoints: set[int] = field(default_factory=set)

    def device_id(self) -> bytes:
        serial = f"SN:{self.serial};" if self.serial else ""
        return f"MFG:{self.maker};MDL:{self.model};{serial}".encode()

    def control(self, setup: Setup) -> bytes | None:
        request = (setup.request_type, setup.request)
        if request == GET_DESCRIPTOR:
            return self.descriptors().get(divmod(setup.value, 256))
        if request == GET_DEVICE_ID:
            return (2 + len(self.device_id())).to_bytes(2) + self.device_id()
        return FIXED_ANSWERS.get(request)

    def descriptors(self) -> dict[tuple[int, int], bytes]:
        """By type and index (USB 2.0, section 9.6)."""
        vendor_id = HP_VENDOR_ID if self.maker == "HP" else TEST_VENDOR_ID
        # USB 2.0, no class, packets of 64 bytes; product 1, release 1; the strings, and one configuration.
        device = struct.pack("<H3xBHHH", 0x0200, 64, vendor_id, 1, 1) + bytes([1, 2, 3 * bool(self.usb_serial), 1])

        interfaces = b""
        for number, codes in enumerate(self.interfaces):
            interfaces += descriptor(INTERFACE, bytes([number, 0, 2, *codes, 0]))
            for address in (0x01 + number, 0x81 + number):
                interfaces += descriptor(ENDPOINT, struct.pack("<BBHx", address, 2, 512))
        configuration = struct.pack("<HBBxBB", 9 + len(interfaces), len(self.interfaces), 1, 0x80, 50)

        # String 0 lists the languages.
        strings = enumerate(["\u0409", self.maker, self.model, self.usb_serial])
        return {
            (DEVICE, 0): descriptor(DEVICE, device),
            (CONFIGURATION, 0): descriptor(CONFIGURATION, configuration) + interfaces,
            **{(STRING, index): descriptor(STRING, text.encode("utf-16-le")) for index, text in strings},
        }

    def open_streams(self) -> dict[int, socket.socket]:
        streams = {}
        for endpoint, codes in enumerate(self.interfaces, start=1):
            if codes in (IPP, LEDM):
                streams[endpoint], server = socket.socketpair()
                threading.Thread(target=self.serve_http, args=[server], daemon=True).start()
        return streams

    def reject(self, endpoint: int) -> None:
        self.misused_endpoints.add(endpoint)

    def serve_http(self, connection: socket.socket) -> None:
        with contextlib.suppress(ConnectionError), connection, connection.makefile("rb") as stream:
            while line := stream.readline():
                method, path = line.decode().split()[:2]
                request = read_body(stream)

                if method == "POST" and path == "/ipp/print":
                    content_type, content = "application/ipp", self.ipp_response(request)
                else:
                    content_type, content = "text/xml", self.pages().get(path, "").encode()

                status = "200 OK" if content else "404 Not Found"
                head = [f"HTTP/1.1 {status}", f"Content-Length: {len(content)}", f"Content-Type: {content_type}", "", ""]
                connection.sendall("\r\n".join(head).encode() + content)

    def pages(self) -> dict[str, str]:
        product = nested_xml("MakeAndModel", self.model) + nested_xml("SerialNumber", self.serial)
        contents = {
            "ProductConfigDyn": nested_xml("ProductInformation", product),
            "ProductUsageDyn": nested_xml("PrinterSubunit/TotalImpressions", self.total),
            "ProductStatusDyn": nested_xml("Status/StatusCategory", self.ledm_status),
        }
        return {f"/DevMgmt/{name}.xml": nested_xml(name, content) for name, content in contents.items()}

    def ipp_response(self, request: bytes) -> bytes:
        """The attributes of an idle printer (RFC 8010, section 3.1)."""
        operation_group, end, printer_group = b"\x01", b"\x03", b"\x04"
        enum, text, charset, language = 0x23, 0x41, 0x47, 0x48

        version, successful_ok, request_id = request[:2], bytes(2), request[4:8]
        parts = [
            version + successful_ok + request_id,
            operation_group,
            ipp_attribute(charset, "attributes-charset", b"utf-8"),
            ipp_attribute(language, "attributes-natural-language", b"en"),
            printer_group,
            ipp_attribute(text, "printer-device-id", self.device_id()),
            ipp_attribute(text, "printer-make-and-model", self.model.encode()),
            ipp_attribute(enum, "printer-state", (3).to_bytes(4)),
            end,
        ]
        return b"".join(parts)
