"""The Windows service as a member of a cluster with Linux nodes, and with a Web Admin."""

import json

import devices
from harness import CheckFailed, Cli, Row, Workspace, check, http_get, run, step, wait
from installer import check_installed, check_removed, check_rolled_back
from linux import Node, WebAdmin
from wine import CONSOLE, Machine, windows_path

WINDOWS = "win"
MAX_KILLS = 12
# Read by the Windows node: one router away, and on loopback.
SEGMENTS = ("10.77.1.96/28", "127.26.0.0/28")
PRINTERS = devices.PRINTERS_PER_NETWORK + 1
SETTINGS = f"""
[discovery]
segments = {json.dumps(SEGMENTS)}
[metering]
every = "10s"
[http]
ports = [8080]
""" + "".join(f'[[placement]]\nsegment = "{segment}"\npin = "{WINDOWS}"\n' for segment in SEGMENTS)

SCRIPTED_PAGE = b"<!doctype html><p id=scans></p><script>document.getElementById('scans').textContent = 1200 + 34</script>"
PROFILE = """//! name: scripted-page
//! version: 1
//! match: object-id 1.3.6.1
let shown = ();
try { shown = page("/status"); } catch (why) { log("no page: " + why); }
if shown != () { meter("scans", parse_int(html(shown.html).select("#scans")[0].text), "/status#scans"); }
"""


def await_voters(cli: Cli, *names: str) -> None:
    def all_vote() -> None:
        members = cli.status()["members"]
        voters = [member["name"] for member in members if member["role"] == "voter" and member["alive"] and member.get("lag", 99) < 5]
        check(sorted(voters) == sorted(names), members)

    wait(f"the voters {names}", all_vote)


def await_uplink(cli: Cli, former_leader: str = "") -> Row:
    """The status, once another node than `former_leader` leads and is connected to the Web Admin."""

    def connected() -> Row:
        status = cli.status()
        upstream = status["upstream"]
        check(status["quorum"] and status.get("leader") not in (None, former_leader), status)
        check(upstream["state"] == "connected" and upstream.get("holder") == status["leader"], status)
        return status

    return wait("a leader with a link to the Web Admin", connected)


class Site:
    """The steps, in the order in which they build on each other."""

    def __init__(self, workspace: Workspace, machine: Machine) -> None:
        self.workspace, self.machine, self.windows = workspace, machine, machine.quire
        devices.build_network(workspace)
        devices.start_fleet(workspace, "127.26.0.1", 1)
        self.admin = WebAdmin(workspace, "admin")
        self.first = Node(workspace, "n1", "127.0.0.2", "--init", "office")
        self.other = self.first.add_node("n2", "127.0.0.3")
        self.token = self.first.new_token()

    def await_all(self) -> None:
        await_voters(self.windows, WINDOWS, self.first.name, self.other.name)

    def await_new_readings(self) -> None:
        """Waits until the Web Admin has a reading of each printer that the Windows node took after this call."""
        since = run("date", "--utc", "+%FT%T.%3NZ").ok().strip()

        def arrived() -> None:
            read = {row["device"] for row in self.admin.cli.rows("readings") if row["at"] > since and row["node"] == WINDOWS}
            check(len(read) == PRINTERS, f"there are new readings of {len(read)} printers")

        wait("new readings at the Web Admin", arrived)

    def join(self) -> None:
        step("A token that is used up fails the installation")
        properties = {"JOIN": self.first.address, "NODENAME": WINDOWS, "NODEADDRESS": "127.0.0.1:7440"}
        used = self.workspace.directory.joinpath("n2.token").read_text()
        self.machine.install_fails(TOKEN=used, **properties)
        self.machine.check_log_lacks(used)
        check("token" in self.machine.service_log(), "the log does not say why")
        check_rolled_back(self.machine)

        step("Join two Linux nodes with JOIN and TOKEN")
        self.machine.install(TOKEN=self.machine.secret("token.txt", self.token + "\r\n"), **properties)
        check_installed(self.machine)
        self.await_all()

    def read_printers(self) -> None:
        step("Read printers, and measure the distance to them")
        self.windows("settings", "apply", windows_path(self.workspace.write("settings.toml", SETTINGS))).ok()

        def all_read() -> None:
            read = [row for row in self.first.cli.rows("devices") if row["node"] == WINDOWS and row.get("counters")]
            check(len(read) == PRINTERS, read)

        def one_hop() -> None:
            rows = [row for row in self.first.cli.rows("reachability") if row["segment"] == SEGMENTS[0]]
            check({row["node"]: row.get("hops") for row in rows} == dict.fromkeys((WINDOWS, "n1", "n2"), 1), rows)

        wait("the printers", all_read)
        wait("the distance", one_hop)
        connect = self.machine.secret("connect.txt", self.admin.add_site("office"))
        self.windows("enroll", "--connect", connect).ok()
        self.await_new_readings()

    def render_elsewhere(self) -> None:
        step("Send a page that needs JavaScript to a Linux node")
        browsers = [row["name"] for row in self.first.cli.rows("members") if "chromium" in row.get("capabilities", [])]
        check(WINDOWS not in browsers, "the Windows node reports a browser that it does not have")
        if not browsers:
            return self.workspace.skip("cluster", "tool: Chromium is not installed")

        def rendered() -> None:
            (printer,) = (row for row in self.windows.rows("devices") if row["address"] == "127.26.0.1")
            check(printer["counters"].get("scans") == 1234 and printer["node"] == WINDOWS, printer)

        with devices.web_server("127.26.0.1", 8080, {"/status": ("text/html", SCRIPTED_PAGE)}):
            self.windows("script", "put", "--now", windows_path(self.workspace.write("page.rhai", PROFILE))).ok()
            wait("the counter that only JavaScript shows", rendered)
        self.windows("script", "remove", "scripted-page").ok()

    def take_over(self) -> None:
        step("Kill the leader until the Windows node leads")
        # The survivors campaign in the order in which they joined. So that the Windows node is not always last, n3 replaces n2.
        replaced, self.other = self.other, self.first.add_node("n3", "127.0.0.4")
        self.first.cli("remove", replaced.name).ok()
        replaced.kill()
        self.await_all()
        nodes = {node.name: node for node in (self.first, self.other)}
        if await_uplink(self.windows)["leader"] == WINDOWS:
            self.windows("transfer-leader", self.first.name).ok()
        leader = await_uplink(self.windows, WINDOWS)["leader"]
        for _ in range(MAX_KILLS):
            killed = nodes[leader]
            killed.kill()
            leader = await_uplink(self.windows, killed.name)["leader"]
            print(f"{killed.name} is killed; {leader} leads")
            if leader == WINDOWS:
                self.await_new_readings()
            killed.start()
            self.await_all()
            if leader == WINDOWS:
                return
        raise CheckFailed(f"the Windows node won none of {MAX_KILLS} elections")

    def doctor(self) -> dict[str, Row]:
        """The findings by check, unless one is a problem."""
        output = self.windows("doctor", "--format", "json")
        findings = [json.loads(line) for line in output.stdout.splitlines()]
        # Wine keeps no access list for a directory, and reports that every account may read it.
        problems = [finding for finding in findings if finding["state"] == "problem" and finding["check"] != "data-directory"]
        check(findings and not problems, problems or output)
        return {finding["check"]: finding for finding in findings}

    def operate(self) -> None:
        step("Use the command line and the console")
        check(f"{WINDOWS} " in self.windows("status").ok(), "`status` does not name the node")
        findings = wait("`doctor` to find no problem", self.doctor)
        check(all(findings[name]["state"] == "ok" for name in ("database", "quorum", "upstream", "space")), findings)
        check(devices.LINK in findings["links"]["what"], findings["links"])

        bundle, backup = self.machine.drive / "support.tar.zst", self.machine.drive / "quire.backup"
        self.windows("bundle", rf"C:\{bundle.name}").ok()
        check("manifest.json" in run("tar", "--zstd", "-tf", bundle).ok(), "the bundle has no manifest")
        check(self.token not in run("tar", "--zstd", "-xOf", bundle).ok(), "the bundle contains the token")
        self.windows("backup", rf"C:\{backup.name}").ok()
        restored = Cli([self.workspace.programs / "quire", "--data-dir", self.workspace.directory / "restored"])
        restored("restore", backup, "--name", "restored", "--listen", "127.0.0.5:7441").ok()

        check("10.77.1.101" not in http_get(f"{CONSOLE}/devices")[1], "a new installation's console needs no login")
        api_token = self.windows("api-token", "create", "--role", "viewer").ok().strip()
        status, page = http_get(f"{CONSOLE}/devices", api_token)
        check(status == 200 and "10.77.1.101" in page, f"the console's list of devices: {status} {page[:2000]}")
        status, body = http_get(f"{CONSOLE}/api/v1/status", api_token)
        check(status == 200 and json.loads(body)["node"] == WINDOWS, body)

    def hand_over(self) -> None:
        step("Stop the service while it leads")
        if self.windows.status()["leader"] != WINDOWS:
            self.windows("transfer-leader", WINDOWS).ok()
        wait("the Windows node to lead", lambda: check(self.windows.status()["role"] == "leader", "it follows"))
        before = self.machine.service_log().count("hands the lead over")
        self.machine.stop_service()
        check(self.machine.service_log().count("hands the lead over") > before, "it stopped without handing over")
        await_uplink(self.first.cli, WINDOWS)
        self.machine.check_log_lacks(self.token)
        self.machine.start_service()
        self.await_all()

    def upgrade(self) -> None:
        step("Upgrade the member")
        members = {row["name"]: row["id"] for row in self.windows.rows("members")}
        self.machine.install("newer")
        check_installed(self.machine)
        self.await_all()
        check({row["name"]: row["id"] for row in self.windows.rows("members")} == members, "the members have changed")
        self.await_new_readings()

    def recover(self) -> None:
        step("Lose both Linux nodes, and recover the running service")
        self.first.kill()
        self.other.kill()
        wait("the loss of the quorum", lambda: check(not self.windows.status()["quorum"], "it still has one"))
        self.windows("--data-dir", r"C:\ProgramData\Quire\data", "recover", "--i-have-lost-quorum").ok()
        await_voters(self.windows, WINDOWS)
        await_uplink(self.windows)
        self.await_new_readings()
        self.machine.uninstall("newer")
        check_removed(self.machine)
        self.machine.delete_data()


def test(workspace: Workspace, machine: Machine) -> None:
    site = Site(workspace, machine)
    site.join()
    site.read_printers()
    site.render_elsewhere()
    site.take_over()
    site.operate()
    site.hand_over()
    site.upgrade()
    site.recover()


def test_enroll(workspace: Workspace, machine: Machine) -> None:
    step("Create a cluster and enrol it with ENROLL alone")
    admin = WebAdmin(workspace, "dealer")
    connect = admin.add_site("branch")
    machine.install(ENROLL=connect, NODEADDRESS="127.0.0.1:7440")
    await_uplink(machine.quire)
    machine.check_log_lacks(connect)

    step("Upgrade with the same property, whose code is now used")
    machine.install("newer", ENROLL=machine.secret("connect.txt", connect))
    await_uplink(machine.quire)
    machine.uninstall("newer")
    machine.delete_data()
