"""Processes, bounded waits and checks, for all parts of the test."""

import json
import subprocess
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, TypeVar

# For any one command or condition, on a busy machine.
TIMEOUT_SECONDS = 300

T = TypeVar("T")
Row = dict[str, Any]
Command = Sequence[str | Path]


class CheckFailed(Exception):
    """Something is not as it should be. Inside `wait`, not yet."""


def check(condition: object, message: object) -> None:
    if not condition:
        raise CheckFailed(str(message))


def step(title: str) -> None:
    print(f"== {title}")


def wait(what: str, attempt: Callable[[], T]) -> T:
    """The result of the first attempt whose checks pass."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        try:
            return attempt()
        except CheckFailed as failure:
            if time.monotonic() > deadline:
                raise CheckFailed(f"gave up waiting for {what}: {failure}") from None
        time.sleep(0.5)


@dataclass(frozen=True)
class Output:
    command: str
    status: int
    stdout: str
    stderr: str

    def __str__(self) -> str:
        return f"`{self.command}` ended with {self.status}:\n{self.stdout[-3000:]}{self.stderr[-3000:]}"

    def ok(self) -> str:
        check(self.status == 0, self)
        return self.stdout

    def rows(self) -> list[Row]:
        return [json.loads(line) for line in self.ok().splitlines()]


def run(*command: str | Path) -> Output:
    """Runs a command to its end. Its output goes to files, because a pipe would stay open in what Wine starts on the side."""
    line = " ".join(map(str, command))
    with tempfile.TemporaryFile() as stdout, tempfile.TemporaryFile() as stderr:
        try:
            status = subprocess.run(command, stdout=stdout, stderr=stderr, timeout=TIMEOUT_SECONDS, check=False).returncode
        except subprocess.TimeoutExpired:
            raise CheckFailed(f"`{line}` did not end") from None
        stdout.seek(0)
        stderr.seek(0)
        return Output(line, status, *(file.read().decode(errors="replace").replace("\r\n", "\n") for file in (stdout, stderr)))


def http_get(url: str, token: str = "") -> tuple[int, str]:
    """The status and the body."""
    request = urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"} if token else {})
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=30) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()
    except OSError as error:
        raise CheckFailed(f"{url}: {error}") from None


@dataclass
class Workspace:
    """The test's directory, the Linux programs, and the processes that run in the background."""

    directory: Path
    programs: Path
    skipped: list[str] = field(default_factory=list)
    processes: list[subprocess.Popen[bytes]] = field(default_factory=list)

    def log(self, name: str) -> Path:
        return self.directory / f"{name}.log"

    def start(self, name: str, *command: str | Path) -> subprocess.Popen[bytes]:
        with self.log(name).open("ab") as log:
            self.processes.append(subprocess.Popen(command, stdout=log, stderr=log))
        return self.processes[-1]

    def kill_all(self) -> None:
        while self.processes:
            process = self.processes.pop()
            process.kill()
            process.wait(TIMEOUT_SECONDS)

    def write(self, name: str, text: str) -> Path:
        path = self.directory / name
        path.write_text(text)
        return path

    def skip(self, what: str, reason: str) -> None:
        self.skipped.append(f"{what}\t{reason}")


@dataclass(frozen=True)
class Cli:
    """The command line of a node or a Web Admin."""

    prefix: Command

    def __call__(self, *arguments: str | Path) -> Output:
        return run(*self.prefix, *arguments)

    def rows(self, *arguments: str | Path) -> list[Row]:
        return self(*arguments, "--format", "json").rows()

    def status(self) -> Row:
        return self.rows("status")[0]
