"""Checks the OpenAPI documents of a running node and Web Admin. tests/tests/e2e/openapi.rs starts both.

usage: check.py SERVERS.json

Each document is validated, and then closed, so that a response with an undocumented key fails. A scenario calls
every operation successfully at least once. Last, schemathesis sends generated requests. They change data and create
jobs with any address, so run this only against throwaway servers in a network namespace without a route out.
"""

import base64
import copy
import json
import os
import socket
import sys
import tempfile
import threading
import time
import zlib
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import requests
import schemathesis
from openapi_spec_validator import validate
from schemathesis.cli import schemathesis as schemathesis_cli
from schemathesis.specs.openapi import checks

SEED = os.environ.get("OPENAPI_SEED", "1")
EXAMPLES = os.environ.get("OPENAPI_EXAMPLES", "3")
TIMEOUT_SECONDS = 60
CONFORMANCE = [
    schemathesis.checks.not_a_server_error,
    checks.status_code_conformance,
    checks.content_type_conformance,
    checks.response_headers_conformance,
    checks.response_schema_conformance,
]
# Valid data may be refused: a schema cannot say which names exist, or what valid TOML is.
FUZZING_CHECKS = [check.__name__ for check in CONFORMANCE] + ["negative_data_rejection", "unsupported_method"]
PROFILE = "//! name: acme\n//! version: 1\n//! match: object-id E.99999\n"
SETTINGS = '[metering]\nevery = "4h"\n'


def close_schemas(document):
    """Returns a copy in which objects have no keys but the documented ones."""
    closed = copy.deepcopy(document)
    schemas = closed["components"]["schemas"]

    def flatten(schema):
        schema = schemas[schema["$ref"].split("/")[-1]] if "$ref" in schema else schema
        for part in map(flatten, schema.pop("allOf", [])):
            schema.setdefault("properties", {}).update(part["properties"])
            schema.setdefault("required", []).extend(part.get("required", []))
            schema["type"] = "object"
        return schema

    for name, schema in schemas.items():
        flatten(schema)
        if schema.get("type") == "object":
            assert schema.get("properties"), f"the schema {name} has no keys"
            schema["additionalProperties"] = False
    return closed


class Api:
    """One server. Every response is checked against its document."""

    def __init__(self, url, token):
        self.url, self.headers = url, {"Authorization": f"Bearer {token}"}
        document = requests.get(f"{url}/api/v1/openapi.json", timeout=TIMEOUT_SECONDS).json()
        validate(document)
        self.document = close_schemas(document)
        self.schema = schemathesis.openapi.from_dict(self.document)
        self.uncalled = {f"{method.upper()} {path}" for path, item in document["paths"].items() for method in item}
        # Values for parameters and fields of these names: things that exist.
        self.names = {}

    def send(self, request, status=200, body=None, query=None, headers=None, **path):
        method, template = request.replace(" ", " /api/v1").split()
        path = {name: value for name, value in (self.names | path).items() if f"{{{name}}}" in template}
        content = {} if body is None else {"body": body, "media_type": "application/json"}
        case = self.schema[template][method].Case(path_parameters=path, query=query, **content)
        response = case.call(self.url, headers=self.headers if headers is None else headers, timeout=TIMEOUT_SECONDS)
        assert response.status_code == status, f"{request} {path} {body}: {response.status_code} {response.text}"
        case.validate_response(response, checks=CONFORMANCE)
        if status < 300:
            self.uncalled.discard(f"{method} {template}")
        return response

    def call(self, *args, **options):
        response = self.send(*args, **options)
        return response.json() if response.content else None

    def read_everything(self):
        """Calls every GET, with a valid token, with an invalid one, and with an unknown parameter."""
        for path, item in self.document["paths"].items():
            if "get" in item:
                request = "GET " + path.removeprefix("/api/v1")
                self.send(request)
                if item["get"]["security"]:
                    self.send(request, 401, headers={"Authorization": "Bearer unknown.token"})
                    self.send(request, 400, query={"unknown": "1"})

    def fuzz(self):
        """Returns whether all generated requests passed. Runs in this process, to keep the token private."""
        assert not self.uncalled, f"add these operations to the scenario: {sorted(self.uncalled)}"

        @schemathesis.hook
        def before_call(context, case, kwargs):
            # Generated names do not exist. Most requests get real ones, so that they pass the lookup.
            if zlib.crc32(ascii((case.path_parameters, case.query, case.body)).encode()) % 4:
                ends_site = case.method == "PATCH" or case.path.endswith("/revoke")
                names = self.names | ({"site": "Spare"} if ends_site else {})
                for values in (case.path_parameters, case.query, case.body):
                    if isinstance(values, dict):
                        known = {key: names[key] for key in values if key in names}
                        values.update({key: name for key, name in known.items() if type(name) is type(values[key])})

        Path("openapi.json").write_text(json.dumps(self.document))
        try:
            schemathesis_cli(
                ["run", "openapi.json", f"--url={self.url}", f"--header=Authorization: {self.headers['Authorization']}",
                 f"--seed={SEED}", f"--max-examples={EXAMPLES}", "--phases=examples,coverage,fuzzing", "--no-shrink",
                 f"--checks={','.join(FUZZING_CHECKS)}", "--generation-database=none", "--warnings=off",
                 "--generation-with-security-parameters=false", "--suppress-health-check=all",
                 f"--request-timeout={TIMEOUT_SECONDS}"])
        except SystemExit as end:
            return end.code == 0
        finally:
            schemathesis.hooks.unregister(before_call)


def wait_for(what, look):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not (found := look()):
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.1)
    return found


def compare_list(node):
    """Asks a printer's address, and compares a list that has it."""
    node.names = {"address": node.call("GET /devices")[0]["address"]}
    node.call("POST /why/{address}/ask", 202)
    wait_for("what the node got", lambda: node.call("GET /why/{address}").get("nodes"))
    listed = base64.b64encode(f"{node.names['address']}\n127.79.9.9\n".encode()).decode()
    compared = node.call("POST /coverage/compare", 200, {"file": listed})["rows"]
    assert [row.get("row") for row in compared[:3]] == [1, 2, None], compared


def run_jobs(admin, node):
    """Runs every kind of job, and returns a device's id."""
    def end(job, state="done"):
        job = admin.call("GET /jobs/{id}", id=job["id"], query={"wait": TIMEOUT_SECONDS // 2})
        assert job["state"] == state, job
        return job

    def run(kind, state="done", **fields):
        return end(admin.call("POST /jobs", 202, {"site": site, "kind": kind, **fields}), state)

    def report():
        return admin.call("GET /sites/{site}/report").get("report", {})

    site = admin.names["site"]
    # Merging and splitting clear and raise the devices' alerts, and `work_on_alerts` needs one that stays open.
    alerting = {alert.get("device") for alert in admin.call("GET /alerts")}
    second, third, *_, first = sorted(admin.call("GET /devices"), key=lambda device: device["id"] in alerting)
    assert [device["id"] for device in admin.call("GET /devices", query={"q": first["serial"]})] == [first["id"]]
    assert admin.call("GET /sites/{site}/devices/{device}", device=first["id"])["serial"] == first["serial"]
    assert len(admin.call("GET /sites/{site}/devices/{device}/history", device=first["id"])["days"]) == 30
    assert admin.call("GET /home")["new"]["count"] >= 3
    admin.call("GET /sites/{site}/devices/{device}", 404, device="unknown")

    run("service-mode", argument="on")
    run("sweep")
    assert run("read", argument=first["serial"])["result"]["counters"]["total"] >= first["counters"]["total"]
    run("device", argument=first["id"], location="Room 7")
    run("script", argument=PROFILE)
    found = wait_for("a found network", lambda: node.call("GET /segments"))[0]
    run("segment", argument=found["segment"], action="refuse")
    run("identity", argument=second["id"], action="merge", other=third["id"])
    run("identity", argument=second["serial"], action="split", evidence=[third["serial"]])
    split = wait_for("both decisions", lambda: report().get("decisions", [])[:-1])[0]
    run("identity", argument=str(split["id"]), action="undo")
    failed = run("read", "failed", argument="unknown")
    assert [job["id"] for job in admin.call("GET /jobs", query={"state": "failed"})] == [failed["id"]]
    assert run("record", argument=first["id"])["output"]["recording"]["snmprec"]
    assert run("try", "failed", argument=first["id"], source=PROFILE)["output"]["tried"]["values"]
    assert run("diagnose", argument=first["address"])["output"]["diagnosis"]["device"] == first["id"]
    assert run("log")["output"]["log"]
    run("learn", "failed", argument=first["id"], mono=1, color=1)
    admin.call("POST /jobs", 400, {"site": site, "kind": "learn", "argument": first["id"], "mono": 1})
    admin.call("GET /jobs", 400, query={"state": "lost"})
    admin.call("POST /jobs/{id}/cancel", 409, id=failed["id"])

    version = admin.call("GET /sites/{site}/settings")["version"]
    preview = admin.call("POST /settings/preview", 200, {"sites": [site], "toml": SETTINGS, "merge": True})
    assert "4h" in preview["results"][0]["diff"], preview
    end(admin.call("POST /sites/{site}/settings", 202, {"toml": SETTINGS, "merge": True, "base_version": version}))
    end({"id": admin.call("POST /settings", 202, {"sites": [site], "toml": SETTINGS})["results"][0]["job"]})
    run("settings", argument=SETTINGS, merge=True)
    admin.names["id"] = run("bundle")["id"]
    wait_for("a complete report", lambda: all(report().get(key) for key in ("decisions", "profiles", "doctor")))
    return first["id"]


def work_on_alerts(admin):
    """Snoozes and acknowledges an alert, and previews, sets and removes a rule."""
    def wait_until_done(answer):
        job = admin.call("GET /jobs/{id}", id=answer["results"][0]["job"], query={"wait": TIMEOUT_SECONDS // 2})
        assert job["state"] == "done", job

    admin.names["ids"] = ids = [admin.call("GET /alerts", query={"state": "todo"})[0]["id"]]
    assert admin.call("POST /alerts/actions", 200, {"ids": ids, "action": "snooze", "for": "1d"})["changed"] == 1
    assert admin.call("GET /alerts", query={"state": "snoozed"})[0]["snoozed_until"]
    admin.call("POST /alerts/actions", 200, {"ids": ids, "action": "acknowledge", "note": "Called"})
    admin.call("POST /alerts/actions", 404, {"ids": ["unknown"], "action": "reset"})

    sites = admin.names["sites"]
    body = {"sites": sites, "rule": {"name": "used", "kind": "pages", "pages": 1, "for": "1d"}}
    assert admin.call("POST /alert-rules/preview", 200, body)["alerts"]
    wait_until_done(admin.call("POST /alert-rules", 202, body))
    assert "used" in [rule["name"] for rule in admin.call("GET /alert-rules")]
    wait_until_done(admin.call("POST /alert-rules/remove", 202, {"sites": sites, "name": "used"}))


def record_equipment(admin):
    """Sets a device's managed flag and equipment ID in each way, and leaves it managed."""
    device = admin.call("PATCH /sites/{site}/devices/{device}/equipment", 200, {"equipment_id": "EQ-1"})
    for text in ("New fuser", "Wrong machine"):
        note = admin.call("POST /sites/{site}/devices/{device}/notes", 201, {"text": text})
    admin.call("DELETE /sites/{site}/devices/{device}/notes/{note}", 204, note=note["id"])
    selection = {"site": device["site"], "devices": [device["device"]], "managed": False}
    admin.call("POST /equipment/managed", 200, selection)
    sheet = f"serial;managed;equipment id\n{device['serial']};yes;EQ-2\nunknown;no;\n"
    result = admin.call("POST /equipment/import", 200, {"file": base64.b64encode(sheet.encode()).decode()})
    assert (result["changed"], result["not_used"]) == (1, 1), result


def import_fleet(admin):
    """Imports a machine, and records details of its site and its customer."""
    sheet = f"Site;Serial;IP Address;Meter Date;Total\n{admin.names['site']};IMPORTED7;127.0.9.7;2026-01-31;900\n"
    result = admin.call("POST /import", 200, {"file": base64.b64encode(sheet.encode()).decode()})
    assert (result["machines"], result["meters"]) == (1, 1), result
    details = {"account_number": "A-1", "contacts": [{"name": "Ann"}]}
    for owner in ("sites/{site}", "customers/{customer}"):
        assert admin.call(f"PUT /{owner}/details", 200, details) == details


def order_supplies(admin):
    """Orders a supply, and undoes that."""
    first = wait_for("a supply", lambda: admin.call("GET /supplies"))[0]
    body = {"supplies": [{key: first[key] for key in ("site", "device", "index")}]}
    assert admin.call("POST /supplies/order", 200, body) == {"changed": 1}
    admin.call("POST /supplies/order", 409, body)
    assert [line["name"] for line in admin.call("GET /supplies", query={"show": "ordered"})] == [first["name"]]
    admin.call("POST /supplies/undo-order", 200, body)
    part = {key: first[key] for key in ("model", "index", "kind", "color") if key in first}
    admin.call("PUT /supplies/parts", 204, part | {"part_number": "TN-1"})
    assert admin.call("POST /supplies/packing-list", 200, body)[0]["items"][0]["part_number"] == "TN-1"
    assert [line["quantity"] for line in admin.call("POST /supplies/part-sums", 200, body)] == [1]


def notify(admin):
    """Sets the relay, and adds, changes and removes a layout and a destination. Leaves a spare one of both."""
    # Bound and not listening, so that the test message is refused.
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        relay = {"host": "127.0.0.1", "port": closed.getsockname()[1], "security": "none", "from": "q@example.com"}
        admin.call("PUT /mail-relay", 200, relay)
        for name in ("Spare", "Gone"):
            admin.call("POST /layouts", 201, {"name": name, "columns": [{"column": "serial", "header": "No."}]})
            admin.call("POST /destinations", 201, {"name": name, "mail": ["a@example.com"], "all_customers": True,
                                                   "sends": "bills", "layout": name})
        admin.names |= {"destination": "Spare", "layout": "Spare"}
        assert admin.call("POST /destinations/{destination}/test")["state"] == "failed"
        admin.call("POST /billing/devices", 201, {"site": admin.names["site"], "serial": "UNREAD-1"})
        admin.call("PUT /meter-requests/schedule", 200, {"days_before_end": 0})
        request = {"site": admin.names["site"], "email": "a@example.com"}
        wait_for("a meter request", lambda: admin.call("POST /meter-requests", 200, request)["requests"])
        admin.call("DELETE /sites/{site}/meter-requests", 204)
        this_month = {"month": time.strftime("%Y-%m", time.gmtime())}
        assert admin.call("POST /billing/statement-mails", 200, this_month)["not_final"]
    admin.call("POST /destinations", 201, {"name": "Feed", "folder": "erp", "all_customers": True, "sends": "meters"})
    admin.call("POST /destinations/{destination}/send", 204, destination="Feed")
    admin.call("PUT /company/logo", 204, {"file": "iVBORw0KGgo="})
    admin.call("DELETE /company/logo", 204)
    admin.call("DELETE /mail-relay", 204)
    admin.call("POST /destinations/{destination}/retry")
    admin.call("PATCH /destinations/{destination}", 200, {"delimiter": "tab"})
    admin.call("PATCH /layouts/{layout}", 200, {"delimiter": "semicolon"})
    admin.call("DELETE /layouts/{layout}", 409, layout="Gone")
    admin.call("DELETE /destinations/{destination}", 204, destination="Gone")
    admin.call("DELETE /layouts/{layout}", 204, layout="Gone")
    assert admin.send("GET /usage/export", query={"format": "xlsx"}).content.startswith(b"PK")


def manage(admin):
    """Adds, changes and removes a customer, a site, a user and a token. Leaves a spare one of each."""
    admin.call("POST /customers", 201, {"customer": "Old name"})
    admin.call("POST /customers", 409, {"customer": "Old name"})
    admin.call("PATCH /customers/{customer}", 200, {"customer": "Spare"}, customer="Old name")
    admin.call("POST /customers", 201, {"customer": "Gone"})
    admin.call("DELETE /customers/{customer}", 204, customer="Gone")

    admin.call("POST /sites", 400, ["New", None])
    admin.call("POST /sites", 201, {"site": "New"})
    moved = admin.call("PATCH /sites/{site}", 200, {"site": "Spare", "customer": "Spare"}, site="New")
    assert (moved["site"], moved["customer"]) == ("Spare", "Spare"), moved
    admin.call("POST /sites/{site}/install-link", 201, {"days": 30}, site="Spare")
    admin.call("DELETE /sites/{site}/install-link", 204, site="Spare")
    admin.call("POST /sites/{site}/code", site="Spare")
    waiting = admin.call("POST /jobs", 202, {"site": "Spare", "kind": "sweep"})
    assert admin.call("POST /jobs/{id}/cancel", id=waiting["id"])["state"] == "failed"
    admin.call("POST /sites", 201, {"site": "Gone"})
    assert admin.call("POST /sites/{site}/revoke", site="Gone")["state"] == "revoked"

    rights = {"role": "viewer", "customers": ["Spare"]}
    admin.names |= {"customer": "Spare", "email": "ann@example.com"}
    admin.call("POST /users", 201, {"email": admin.names["email"], **rights})
    link, password = admin.call("POST /users/{email}/link")["link"], "correct horse battery"
    requests.post(link, {"password": password, "repeated": password}, timeout=TIMEOUT_SECONDS).raise_for_status()
    (session,) = admin.call("GET /users/{email}/sessions")
    admin.call("DELETE /users/{email}/sessions/{session}", 204, session=session["id"])
    admin.call("DELETE /users/{email}/sessions", 204)
    admin.call("DELETE /users/{email}/totp", 204)
    assert admin.call("PATCH /users/{email}", 200, {"role": "operator"})["role"] == "operator"
    admin.call("POST /users", 201, {"email": "gone@example.com", **rights})
    admin.call("DELETE /users/{email}", 204, email="gone@example.com")

    token = admin.call("POST /tokens", 201, {"name": "viewer", **rights})
    viewer = {"Authorization": f"Bearer {token['token']}"}
    admin.call("GET /sites/{site}", 404, headers=viewer)
    admin.call("POST /jobs", 403, {"site": "Spare", "kind": "sweep"}, headers=viewer)
    admin.call("POST /tokens/{token}/take-over", token=token["id"])
    set_up_sso(admin)
    admin.call("DELETE /tokens/{token}", 204, token=token["id"])
    assert "link" in admin.send("GET /audit", query={"limit": 1}).headers


class OpenIdProvider(BaseHTTPRequestHandler):
    """Answers with one object that is both a discovery document and an empty key set."""

    def do_GET(self) -> None:
        urls = dict.fromkeys(("issuer", "authorization_endpoint", "jwks_uri"), f"http://{self.headers['Host']}")
        lists = ("keys", "response_types_supported", "subject_types_supported", "id_token_signing_alg_values_supported")
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(urls | {name: [] for name in lists}).encode())


def set_up_sso(admin: Api) -> None:
    """Turns single sign-on on and off. It needs an admin with a password."""
    invited = admin.call("POST /users", 201, {"email": "local@example.com", "role": "admin", "all_customers": True})
    form = dict.fromkeys(("password", "repeated"), "correct horse battery")
    requests.post(invited["link"], form, timeout=TIMEOUT_SECONDS).raise_for_status()
    with HTTPServer(("127.0.0.1", 0), OpenIdProvider) as provider:
        threading.Thread(target=provider.serve_forever, daemon=True).start()
        settings = {"issuer": f"http://127.0.0.1:{provider.server_port}", "client_id": "quire", "client_secret": "x"}
        assert admin.call("PUT /sso", 200, settings)["configured"]
        provider.shutdown()
    admin.call("DELETE /sso", 204)


def bill(admin):
    """Calls the operations of billing, and leaves a typed meter and a finding for the listings."""
    site, today = admin.names["site"], time.strftime("%Y-%m-%d", time.gmtime())
    customer = admin.call("GET /billing/periods")[0]["customer"]
    admin.call("PATCH /billing/periods/{customer}", 200, {"day": 1, "period": "monthly"}, customer=customer)
    for serial in ("TYPED", "UNREAD", "REMOVED"):
        admin.call("POST /billing/devices", 201, {"site": site, "serial": serial, "model": "M", "equipment_id": serial})
    for serial in ("TYPED", "REMOVED"):
        admin.call("POST /billing/meters", 201, {"site": site, "device": serial, "date": today, "mono": 9, "color": 1})
    admin.call("POST /billing/meters", 409, {"site": site, "device": "TYPED", "date": "yesterday", "total": 99})
    admin.call("DELETE /billing/meters/{site}/{device}/{date}", 204, device="REMOVED", date=today)
    admin.call("DELETE /billing/devices/{site}/{device}", 204, device="REMOVED")
    admin.call("POST /billing/checks", 204, {"site": site, "device": "UNREAD", "kind": "missing"})
    typed = {"site": site, "device": "TYPED"}
    admin.call("POST /billing/changes", 200, {**typed, "kind": "meters", "large_twice": True})
    (effect,) = admin.call("POST /billing/adjustments", 200, {**typed, "mono": -5, "reason": "Test pages"})
    assert effect["after"]["total"] == effect["before"]["total"] - 5, effect
    assert admin.call("POST /billing/corrections", 200, typed)["machines"] == []
    admin.call("POST /billing/replacements", 200, {"preview": True})
    admin.call("POST /billing/replacements", 409, {"site": site, "devices": ["TYPED"]})
    admin.call("POST /customers/{customer}/contract", 200, {"preview": True}, customer=customer)
    owner = next(line["customer"] for line in admin.call("GET /machines") if line.get("serial") == "TYPED")
    terms = {"currency": "EUR", "base_fee": "20", "mono": {"steps": [{"pages": 5, "price": "0.05"}, {"price": "0.02"}]}}
    own = admin.call("POST /billing/prices", 201, {"customer": owner, "machine": "TYPED", "terms": terms})
    admin.call("DELETE /billing/prices/{customer}/{plan}", 204, customer=owner, plan=own["id"])
    admin.call("POST /billing/prices", 201, {"customer": owner, "terms": terms | {"shared": True}})
    admin.call("POST /billing/cost-centres", 204, {"customer": owner, "machine": "TYPED", "cost_centre": "Sales"})
    admin.call("POST /billing/month-end", 204, {"month": today[:7], "undo": True})
    for listing in ("month-end", "statement", "amounts"):
        assert admin.call(f"GET /billing/{listing}", query={"month": today[:7]})


def main():
    routes = Path("/proc/self/net/route").read_text().splitlines()[1:]
    assert all(route.split()[1] != "00000000" for route in routes), "this network namespace has a default route"
    os.environ["no_proxy"] = "*"
    servers = json.loads(Path(sys.argv[1]).read_text())
    node, admin = Api(**servers["node"]), Api(**servers["admin"])

    compare_list(node)
    admin.names = {"site": servers["site"], "sites": [servers["site"]]}
    admin.names["device"] = device = run_jobs(admin, node)
    work_on_alerts(admin)
    record_equipment(admin)
    order_supplies(admin)
    notify(admin)
    manage(admin)
    import_fleet(admin)
    bill(admin)
    assert not admin.call("POST /recovery", 200, {"action": "finish"})["billing_held"]
    admin.call("POST /recovery", 409, {"action": "accept", "id": "unknown"})
    address = admin.call("GET /sites/{site}")["web_admin_address"]
    assert admin.call("POST /address", 202, {"address": address})[0]["job"]
    admin.call("PUT /company", 200, admin.call("GET /company") | {"company": "Copy & Co"})
    admin.call("DELETE /sites/{site}/notices", 204)
    admin.names["version"] = admin.call("GET /releases")[0]["version"]
    assert admin.call("POST /rollout", 201, {"version": admin.names["version"]})["sites"][0]["state"] == "skipped"
    assert admin.call("POST /rollout/actions", 200, {"action": "pause"})["state"] == "paused"
    admin.read_everything()
    this_month = {"from": time.strftime("%Y-%m-01", time.gmtime())}
    assert admin.call("GET /usage", query=this_month) and admin.call("GET /usage/sums", query=this_month)

    node.names = {"id": device, "device": device, "address": node.call("GET /devices")[0]["address"]}
    assert "no lost meter" in node.call("POST /device/{id}/accept-lost-meters")["changes"]
    node.call("POST /alerts/accept-lost-meters")
    assert node.call("POST /devices/edit", 200, {"edits": [{"device": device, "asset": "A-1"}], "preview": True})["changes"]
    node.call("POST /alerts/acknowledge", 200, {"alert": node.call("GET /alerts")[0]["id"], "reason": "Ordered"})
    node.call("POST /alerts/snooze", 200, {"device": device, "until": "2d", "reason": "It moves"})
    node.call("POST /alerts/snoozes/{snooze}/end", snooze=node.call("GET /alerts/snoozes")[0]["id"])
    node.read_everything()
    lines = node.send("GET /devices", headers=node.headers | {"Accept": "application/x-ndjson"}).text.splitlines()
    assert [json.loads(line)["id"] for line in lines] == [device["id"] for device in node.call("GET /devices")]
    for listing in ("alerts", "decisions", "events", "readings", "segments"):
        assert node.call(f"GET /{listing}"), f"{listing} is empty, so its schema was not checked"

    with tempfile.TemporaryDirectory() as scratch:
        os.chdir(scratch)
        sys.exit(0 if all([node.fuzz(), admin.fuzz()]) else 1)


if __name__ == "__main__":
    main()
