"""Starts three hosts with the commands and variables of the units in `deploy/`, behind nginx and beside Prometheus."""

import json
import os
import pwd
import re
import resource
import shlex
import shutil
import signal
import ssl
import subprocess
import threading
import urllib.parse
import urllib.request
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from browser import Browser
from machines import DEPLOY, TOKENS, Machine, Site, as_user, ask, publish, run, until

ETC = Path("/etc/wallet")
# Grafana assumes this interval of the scrapes, and gives `$__rate_interval` at least four times as much.
GRAFANA_INTERVAL_SECONDS = 15
PUBLIC = "wallet.example.com"
WATCH = """
    window.source = new EventSource(location.origin + '/groups/acme/watch?question=%22balance%22');
    window.seen = {opened: 0, free: []};
    source.onopen = () => seen.opened++;
    source.onmessage = event => seen.free.push(JSON.parse(event.data).balance.free);
"""


def values(unit: str, key: str, machine: str = "") -> list[str]:
    lines = re.findall(rf"^{key}=(.*)", (DEPLOY / unit).read_text(), re.MULTILINE)
    return [it.replace("%l", machine).replace("%%", "%").replace("$$", "$") for it in lines]


def prometheus(path: str) -> Any:
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://127.0.0.1:9090/api/v1/{path}", timeout=30) as response:
            return json.load(response)["data"]
    except OSError:
        return {}


class Units(Site):
    def setUp(self) -> None:
        super().setUp()
        ETC.mkdir(exist_ok=True)
        shutil.copy(DEPLOY / "wallet.toml", ETC)
        for role, token in TOKENS.items():
            (ETC / f"{role}.txt").write_text(token + "\n")
        for name in ["host", "http", "public"]:
            files = self.certificate("*.example.com")
            for file, part in {f"{name}.pem": "tls.crt", f"{name}-key.pem": "tls.key", "ca.pem": "ca.crt"}.items():
                (ETC / file).write_text(files[part])
        self.follow_the_manual()
        self.hosts = {it: self.run_unit("wallet.service", it) for it in "abc"}
        publish({PUBLIC: "127.0.0.1", **{f"{name}.example.com": it.address for name, it in self.hosts.items()}})
        self.wait_until_ready()
        self.succeeds(self.run_unit("wallet-backup.service", "backups", "almadiactl group create wallet acme"))

    def follow_the_manual(self) -> None:
        """Creates the user of the units, and gives it the files."""
        manual = (DEPLOY / "../../../docs/deployment.md").read_text()
        steps = re.findall(r"^(?:useradd|chown) .*", manual, re.MULTILINE)
        self.assertEqual(len(steps), 2)
        self.addCleanup(shutil.rmtree, ETC)
        run("sh", "-ec", "\n".join(steps))
        self.addCleanup(run, "userdel", "--force", "wallet")

    def run_unit(self, unit: str, machine: str, command: str = "", address: str = "") -> Machine:
        variables = dict(it.split("=", 1) for it in values(unit, "Environment", machine))
        mounts = {f"/var/lib/{it}": self.folder / machine for it in values(unit, "StateDirectory")}
        user = pwd.getpwnam(values(unit, "User")[0])
        for folder in mounts.values():
            folder.mkdir(exist_ok=True)
            os.chown(folder, user.pw_uid, user.pw_gid)
        # Like systemd in a container, this cannot exceed its own hard limit.
        hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        limits = [f"ulimit -n {min(int(it), hard_limit)}" for it in values(unit, "LimitNOFILE")]
        script = "\n".join([*limits, f"umask {values(unit, 'UMask')[0]}", 'exec "$@"'])
        words = shlex.split(command or values(unit, "ExecStart")[0])
        return self.start(["sh", "-ec", script, "sh", *as_user(user.pw_uid, user.pw_gid), *words], variables, mounts, address)

    def wait_until_ready(self) -> None:
        for name, host in self.hosts.items():
            until(f"{name} is ready", lambda: ask(host.address, 8001, "/ready")[0] == 200)

    def spawn(self, command: Sequence[str]) -> None:
        with self.log.open("a") as messages:
            process = self.enterContext(subprocess.Popen(command, stderr=messages))
        self.addCleanup(process.send_signal, signal.SIGTERM)

    def start_nginx(self) -> None:
        for it in ["/var/lib/nginx", "/var/log/nginx"]:
            Path(it).mkdir(exist_ok=True)
        main = f"daemon off; pid {self.folder}/nginx.pid; error_log stderr; events {{}} http {{ access_log off; include {DEPLOY}/nginx.conf; }}"
        (self.folder / "nginx.conf").write_text(main)
        self.spawn(["nginx", "-c", f"{self.folder}/nginx.conf"])
        until("nginx answers", lambda: ask(PUBLIC, 443, "/ready")[0] == 200)

    def test_a_rolling_restart_leaves_no_call_in_doubt_and_the_watch_of_a_browser_continues(self) -> None:
        self.start_nginx()
        for path in ["/", "/admin/status", "/admin/groups/..%2F..%2Fx"]:
            self.assertEqual(ask(PUBLIC, 443, path, role="")[0], 404)
        browser = Browser(f"https://user:{TOKENS['callers']}@{PUBLIC}/id", self.folder / "browser")
        self.addCleanup(browser.close)
        until("the page", lambda: browser.evaluate("location.pathname == '/id' && document.readyState == 'complete'"))
        browser.evaluate(WATCH)
        until("the first answer", lambda: browser.evaluate("seen.free.length"))

        results: list[tuple[int, str]] = []
        end = threading.Event()
        self.addCleanup(end.set)

        def deposit() -> None:
            while not end.wait(0.02) and len(results) < 100_000:
                results.append(ask(PUBLIC, 443, "/groups/acme/call", {"deposit": 1}))

        callers = [threading.Thread(target=deposit) for _ in range(8)]
        for it in callers:
            it.start()
        for name, old in list(self.hosts.items()):
            before = len(results)
            until("calls", lambda: len(results) > before + 100)
            old.process.terminate()
            self.succeeds(old, int(values("wallet.service", "TimeoutStopSec")[0]))
            self.hosts[name] = self.run_unit("wallet.service", name, address=old.address)
            self.wait_until_ready()
        end.set()
        for it in callers:
            it.join()

        failures = [it for it in results if it[0] != 200]
        self.assertEqual([it for it in failures if '"may_be_applied":false' not in it[1]], [])
        money = len(results) - len(failures)
        self.assertEqual(json.loads(ask(PUBLIC, 443, "/groups/acme/query", "balance")[1])["balance"]["free"], money)
        until("the last answer in the browser", lambda: browser.evaluate("seen.free.at(-1)") == money)
        seen = browser.evaluate("seen")
        self.assertEqual(seen["free"], sorted(seen["free"]))
        self.assertGreater(seen["opened"], 1)
        print(f"{money} calls, {len(failures)} refused, {seen['opened']} connections of the watch ... ", end="", flush=True)

    def test_the_backup_is_complete_and_prometheus_has_each_metric_of_the_alerts_and_the_dashboard(self) -> None:
        self.spawn(["prometheus", f"--config.file={DEPLOY}/prometheus.yml", f"--storage.tsdb.path={self.folder}/series", "--web.listen-address=127.0.0.1:9090"])
        self.succeeds(self.run_unit("wallet-backup.service", "backups"))
        (backup,) = (self.folder / "backups").iterdir()
        self.assertIn("acme", run("almadiactl", "inspect", backup))

        for name in sorted(set(re.findall(r"(?:almadia|process)_\w+", (DEPLOY / "alerts.yml").read_text()))):
            until(f"{name} of each host", lambda: len(prometheus(f"query?query=sum({name})by(instance)").get("result", [])) == 3)
        # A rate needs two samples. With fewer scrapes, it would have them only now and then.
        self.assertEqual({it["scrapeInterval"] for it in prometheus("targets")["activeTargets"]}, {f"{GRAFANA_INTERVAL_SECONDS}s"})
        for panel in json.loads((DEPLOY / "dashboard.json").read_text())["panels"]:
            for target in panel.get("targets", []):
                query = target["expr"].replace("$instance", ".*").replace("$__rate_interval", f"{4 * GRAFANA_INTERVAL_SECONDS}s")
                until(query, lambda: len(prometheus(f"query?query={urllib.parse.quote(query)}").get("result", [])) >= 3)
        self.hosts["c"].kill()
        expected = {"HostIsDown", "HostHasProblems"}
        until(f"{expected}", lambda: expected <= {it["labels"]["alertname"] for it in prometheus("alerts").get("alerts", [])})
        self.assertEqual({it["health"] for it in prometheus("rules")["groups"][0]["rules"]}, {"ok"})

    def test_the_page_shows_an_outage(self) -> None:
        browser = Browser(f"https://user:{TOKENS['monitors']}@a.example.com:8001/", self.folder / "browser")
        self.addCleanup(browser.close)

        def await_verdict(text: str) -> None:
            until(text, lambda: (browser.evaluate("document.getElementById('verdict').textContent") or "").startswith(text))

        await_verdict("Healthy")
        self.hosts["c"].kill()
        await_verdict("This host reports")
        self.hosts["b"].kill()
        await_verdict("This host cannot serve calls")
        self.assertEqual(browser.evaluate("document.querySelectorAll('.good').length"), 0)
        self.hosts["a"].process.send_signal(signal.SIGSTOP)
        await_verdict("This host does not answer")
        self.assertEqual(browser.evaluate("document.getElementById('problems').textContent"), "Unknown.")

    def operate(self, line: str) -> None:
        self.succeeds(self.run_unit("wallet-backup.service", "backups", f"almadiactl {line}"))

    def restart(self, name: str) -> None:
        old = self.hosts[name]
        old.process.send_signal(signal.SIGINT)
        self.succeeds(old)
        self.hosts[name] = self.run_unit("wallet.service", name, address=old.address)
        self.wait_until_ready()

    def replace(self, files: dict[str, str], *messages: str) -> None:
        """Writes files of all hosts, and waits until each host has logged these messages."""
        start = len(self.log.read_text())
        for name, text in files.items():
            (ETC / "new").write_text(text)
            (ETC / "new").replace(ETC / name)
        until(f"{messages}", lambda: all(self.log.read_text()[start:].count(it) >= len(self.hosts) for it in messages))

    def test_the_ca_changes_by_the_steps_of_the_manual(self) -> None:
        self.openssl("ca", "-subj", "/CN=second authority")
        new = self.certificate("*.example.com")
        self.replace({"ca.pem": (ETC / "ca.pem").read_text() + new["ca.crt"]}, "the changed TLS files")
        self.operate("group create wallet first")
        files = {f"{name}{ending}": new[part] for name in ["host", "http"] for ending, part in {".pem": "tls.crt", "-key.pem": "tls.key"}.items()}
        self.replace(files, "the changed TLS files", "the changed certificate")
        self.operate("group create wallet second")
        self.replace({"ca.pem": new["ca.crt"]}, "the changed TLS files")
        for name in self.hosts:
            self.restart(name)
            self.operate(f"group create wallet after-{name}")

    def test_mistakes_with_credentials_stop_no_host(self) -> None:
        address, valid = (self.hosts["a"].address, 8001), (ETC / "http.pem").read_text()
        expired = run("openssl", "x509", "-in", ETC / "http.pem", "-signkey", ETC / "http-key.pem", "-days", "0")
        self.replace({"http.pem": expired}, "it has expired, or is not valid yet")
        self.assertEqual(ssl.get_server_certificate(address), valid)
        self.replace({"http.pem": valid, "monitors.txt": "# revoked"}, "it contains no token")
        self.hosts["b"].process.send_signal(signal.SIGHUP)
        self.restart("a")
        self.assertEqual(ask(*address, "/metrics", role="monitors")[0], 401)
        self.assertEqual(run("find", self.folder / "a", "-type", "f", "-perm", "-o=r"), "")
        with self.assertRaises(ssl.SSLError):
            ssl.get_server_certificate((address[0], 7001), ca_certs=str(ETC / "public.pem"))
        until("the address in the log", lambda: "(from 192.0.2.1)" in self.log.read_text())
