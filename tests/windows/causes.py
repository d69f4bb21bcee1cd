"""A Windows node pings, and gives silent printers their causes. It is the only node, so no Linux node can explain them."""

import json

import devices
from harness import Command, Workspace, check, run, step, wait
from wine import Machine, windows_path

# With two communities, a sweep pings each address before it sends the secret one.
SETTINGS = """
[discovery]
segments = ["10.77.0.96/28", "10.77.1.96/28", "10.77.2.0/29"]
[metering]
every = "15s"
[[snmp]]
version = "2c"
community = "public"
[[snmp]]
version = "2c"
community = "made-up-secret"
"""


def set_firewall(namespace: Command, *rules: str) -> None:
    """Replaces the rules for packets to this host and through it."""
    chains = [f"chain {hook} {{ type filter hook {hook} priority 0; {''.join(f'{rule}; ' for rule in rules)}}}" for hook in ("input", "forward")]
    run(*namespace, "nft", f"flush ruleset; table ip test {{ {'; '.join(chains)}; }}").ok()


def check_causes(machine: Machine, expected: dict[str, str]) -> None:
    for address, cause in expected.items():
        (answer,) = machine.quire.rows("why", address, "--ask")
        check(answer["cause"] == cause, answer)
        print(f"{address}: {cause}; {answer['nodes'][0]['got']}")


def await_printers(machine: Machine) -> None:
    def all_read() -> None:
        read = [row for row in machine.quire.rows("devices") if row.get("counters")]
        check(len(read) == 2 * devices.PRINTERS_PER_NETWORK, read)

    wait("the printers", all_read)


def await_loss(machine: Machine, cause: str) -> None:
    def is_open() -> None:
        alerts = machine.quire.rows("alerts")
        check(any(alert["name"] == "printers lost" and cause in json.dumps(alert) for alert in alerts), alerts)

    wait("the alert `printers lost`", is_open)


def test(workspace: Workspace, machine: Machine) -> None:
    step("A sweep pings")
    network = devices.build_network(workspace)
    run("ip", "route", "add", "10.77.2.0/24", "via", devices.ROUTER).ok()
    run(*network.router, "ip", "route", "add", "10.77.2.0/24", "dev", "lan1").ok()
    set_firewall(network.router, "ip daddr 10.77.2.0/24 icmp type echo-request reject with icmp type net-unreachable")
    machine.install(CLUSTER="office", NODEADDRESS="127.0.0.1:7440")
    wait("the node", lambda: machine.quire("settings", "apply", windows_path(workspace.write("settings.toml", SETTINGS))).ok())
    await_printers(machine)
    check("ping" in machine.quire.rows("members")[0]["capabilities"], "the node does not report that it may ping")
    check(devices.icmp_count("InEchos", network.far) > 0, "no ping has arrived behind the router")

    step("A firewall that refuses only ping is not taken for a missing route")
    check_causes(machine, {"10.77.2.1": "firewall-drops"})

    step("SNMP is switched off on six of eight printers: one alert names the cause")
    snmp_off = "ip daddr != { 10.77.0.101, 10.77.1.101 } udp dport 161 reject"
    set_firewall(network.far, snmp_off)
    set_firewall(network.router, f"ip daddr 10.77.0.0/24 {snmp_off}")
    await_loss(machine, "SNMP port is closed")
    check_causes(machine, {"10.77.0.102": "snmp-off", "10.77.1.102": "snmp-off"})

    step("Printers are switched off, ignore SNMP, or are behind a firewall")
    run(*network.router, "ip", "address", "delete", "10.77.0.102/24", "dev", "lan0").ok()
    run(*network.far, "ip", "address", "delete", "10.77.1.102/24", "dev", "eth0").ok()
    set_firewall(network.far, "ip daddr 10.77.1.103 udp dport 161 drop")
    set_firewall(network.router, "ip daddr 10.77.1.104 reject")
    causes = {"10.77.0.102": "switched-off", "10.77.1.102": "switched-off", "10.77.1.103": "other-community", "10.77.1.104": "firewall-rejects"}
    check_causes(machine, causes)

    step("The router loses its route")
    set_firewall(network.router)
    run(*network.router, "ip", "route", "delete", devices.ROUTED).ok()
    check_causes(machine, {"10.77.1.101": "no-route"})
    machine.uninstall()
    machine.delete_data()
