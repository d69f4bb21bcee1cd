"""Nodes and a Web Admin that run on Linux."""

from harness import TIMEOUT_SECONDS, Cli, Workspace, check, wait


class Node:
    def __init__(self, workspace: Workspace, name: str, host: str, *first_start: str) -> None:
        # The Windows node has port 7440 of every address.
        self.workspace, self.name, self.host, self.address = workspace, name, host, f"{host}:7441"
        self.cli = Cli([workspace.programs / "quire", "--data-dir", workspace.directory / name])
        self.start(*first_start)

    def start(self, *options: str) -> None:
        addresses = ["--listen", self.address, "--console", f"{self.host}:7481"]
        self.process = self.workspace.start(self.name, *self.cli.prefix, "node", "--name", self.name, *addresses, *options)
        wait(f"a quorum at {self.name}", lambda: check(self.cli.status()["quorum"], "none yet"))

    def kill(self) -> None:
        self.process.kill()
        self.process.wait(TIMEOUT_SECONDS)

    def new_token(self) -> str:
        return self.cli("token", "create").ok().strip()

    def add_node(self, name: str, host: str) -> "Node":
        token = self.workspace.write(f"{name}.token", self.new_token())
        return Node(self.workspace, name, host, "--join", self.address, "--token", f"@{token}")


class WebAdmin:
    def __init__(self, workspace: Workspace, name: str) -> None:
        self.cli = Cli([workspace.programs / "quire-admin", "--data-dir", workspace.directory / name])
        address = "127.0.0.9:8443"
        workspace.start(name, *self.cli.prefix, "serve", "--listen", address, "--public-address", address, "--console", "127.0.0.9:8480")
        wait("the Web Admin", lambda: check("/welcome/" in workspace.log(name).read_text(), "it has not started"))

    def add_site(self, name: str) -> str:
        """Returns the connection string."""
        return self.cli("site", "add", name).ok().partition("connect: ")[2].split()[0]
