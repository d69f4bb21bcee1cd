"""The device's end of the USB/IP protocol, by which the kernel's driver vhci-hcd hands its transfers to a socket."""

import errno
import select
import socket
import struct
import threading
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple, Protocol

CONTROLLER = Path("/sys/devices/platform/vhci_hcd.0")
USB_SPEED_HIGH = 3

CMD_UNLINK = 2
RET_SUBMIT = 3
RET_UNLINK = 4
COMMAND = struct.Struct("!II4xIIII12x8s")
RESULT = struct.Struct("!II12xiI20x")


class Setup(NamedTuple):
    """The start of a control transfer (USB 2.0, section 9.3)."""

    request_type: int
    request: int
    value: int
    recipient: int
    length: int


class Command(NamedTuple):
    code: int
    number: int
    is_input: int
    endpoint: int
    # In CMD_UNLINK, the number of the transfer to cancel. Otherwise flags.
    unlinked: int
    length: int
    setup: bytes


class Function(Protocol):
    """What a device does."""

    def control(self, setup: Setup) -> bytes | None:
        """The data of a control transfer, or None if the device does not support it."""

    def open_streams(self) -> Mapping[int, socket.socket]:
        """For each endpoint number that is served, a socket that carries both of its directions."""

    def reject(self, endpoint: int) -> None:
        """Notes a transfer on any other endpoint."""


class Connection:
    """A device on a port of the controller's first bus. Ports count from 1, as in sysfs."""

    def __init__(self, function: Function, port: int) -> None:
        self.function = function
        self.port = port
        self.streams = function.open_streams()
        self.reads: list[Command] = []

        self.kernel, theirs = socket.socketpair()
        with theirs:
            (CONTROLLER / "attach").write_text(f"{port - 1} {theirs.fileno()} {port} {USB_SPEED_HIGH}")
        threading.Thread(target=self.run, daemon=True).start()

    def detach(self) -> None:
        (CONTROLLER / "detach").write_text(str(self.port - 1))

    def run(self) -> None:
        try:
            while True:
                self.handle_next_event()
        except ConnectionError:
            for open_socket in [self.kernel, *self.streams.values()]:
                open_socket.close()

    def handle_next_event(self) -> None:
        awaited = [self.streams[read.endpoint] for read in self.reads]
        ready = select.select([self.kernel, *awaited], [], [])[0]

        if self.kernel in ready:
            self.handle(Command(*COMMAND.unpack(self.receive(COMMAND.size))))
            return

        read = next(read for read in self.reads if self.streams[read.endpoint] in ready)
        self.reads.remove(read)
        self.complete(read, self.streams[read.endpoint].recv(read.length))

    def handle(self, command: Command) -> None:
        if command.code == CMD_UNLINK:
            remaining = [read for read in self.reads if read.number != command.unlinked]
            status = 0 if remaining == self.reads else -errno.ECONNRESET
            self.reads = remaining
            self.kernel.sendall(RESULT.pack(RET_UNLINK, command.number, status, 0))
            return

        written = b"" if command.is_input else self.receive(command.length)
        if command.endpoint == 0:
            self.complete(command, self.function.control(Setup(*struct.unpack("<BBHHH", command.setup))))
        elif command.endpoint not in self.streams:
            self.function.reject(command.endpoint)
            self.complete(command, None)
        elif command.is_input:
            self.reads.append(command)
        else:
            self.streams[command.endpoint].sendall(written)
            self.complete(command, b"")

    def complete(self, command: Command, data: bytes | None) -> None:
        """Ends a transfer. Without data, the endpoint stalls."""
        if data is None:
            self.kernel.sendall(RESULT.pack(RET_SUBMIT, command.number, -errno.EPIPE, 0))
            return

        data = data[: command.length]
        length = len(data) if command.is_input else command.length
        self.kernel.sendall(RESULT.pack(RET_SUBMIT, command.number, 0, length) + data)

    def receive(self, length: int) -> bytes:
        data = b""
        while len(data) < length:
            part = self.kernel.recv(length - len(data))
            if not part:
                raise ConnectionResetError
            data += part
        return data
