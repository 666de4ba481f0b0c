"""Starts hosts as Kubernetes would: with the commands, variables, volumes, probes, names and order in `deploy/kubernetes.yaml`."""

import json
import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml
from machines import DEPLOY, TOKENS, Machine, Site, as_user, ask, publish, run, until

OBJECTS = {(it["kind"], it["metadata"]["name"]): it for it in yaml.safe_load_all((DEPLOY / "kubernetes.yaml").read_text())}
SET = OBJECTS["StatefulSet", "wallet"]["spec"]
POD = SET["template"]["spec"]
JOB = OBJECTS["CronJob", "backup"]["spec"]["jobTemplate"]["spec"]["template"]["spec"]
DOMAIN = f"{SET['serviceName']}.wallet.svc"
# It passes its arguments to the test, and gets an exit code and an output.
KUBECTL = """#!/bin/sh
echo "$*" >&2
read -r code output
echo "$output"
exit "$code"
"""


class StatefulSet(Site):
    def setUp(self) -> None:
        super().setUp()
        self.pods: dict[str, Machine] = {}
        self.secrets = {"host-tls": self.certificate(f"*.{DOMAIN}"), "http-tls": self.certificate(f"*.{DOMAIN}"), "tokens": TOKENS}

    def volume(self, name: str, pod: str, spec: dict[str, Any]) -> Path:
        source: dict[str, Any] = next((it for it in spec["volumes"] if it["name"] == name), {})
        files = {}
        if "configMap" in source:
            files = OBJECTS["ConfigMap", source["configMap"]["name"]]["data"]
        elif "secret" in source:
            files = self.secrets[source["secret"]["secretName"]]
            files = {it["path"]: files[it["key"]] for it in source["secret"].get("items", [])} or files
        elif not source:
            self.assertIn(name, [it["metadata"]["name"] for it in SET["volumeClaimTemplates"]])
        folder = self.folder / pod / name
        folder.mkdir(parents=True, exist_ok=True)
        for file, text in files.items():
            (folder / file).write_text(text)
            os.chown(folder / file, 0, spec["securityContext"]["fsGroup"])
            (folder / file).chmod(mode := source.get("secret", {}).get("defaultMode", 0o644))
            self.assertTrue(file in ["wallet.toml", "ca.crt"] or not mode & 0o007, f"other users can read {file}")
        # Only a persistent volume is writable, and only through `fsGroup`.
        if not files:
            os.chown(folder, 0, spec["securityContext"]["fsGroup"])
            folder.chmod(0o2770)
        return folder

    def run_pod(self, name: str, spec: dict[str, Any], *command: str) -> Machine:
        container = spec["containers"][0]
        variables: dict[str, str] = {}
        for it in container["env"]:
            text = it.get("value") or {"metadata.name": name}[it["valueFrom"]["fieldRef"]["fieldPath"]]
            variables[it["name"]] = re.sub(r"\$\((\w+)\)", lambda found: variables[found[1]], text)
        mounts = {it["mountPath"]: self.volume(it["name"], name, spec) for it in container["volumeMounts"]}
        user = as_user(spec["securityContext"]["runAsUser"], spec["securityContext"]["fsGroup"])
        return self.start([*user, *(command or container["command"])], variables, mounts)

    def probe(self, pod: str, name: str) -> bool:
        probe = POD["containers"][0][name]
        target = probe["httpGet"]
        self.assertEqual(target["scheme"], "HTTPS")
        return ask(self.pods[pod].address, target["port"], target["path"], role="", seconds=probe.get("timeoutSeconds", 1))[0] == 200

    def update(self) -> set[str]:
        """Publishes the names that the service allows, and returns the ready pods."""
        ready = {it for it in self.pods if self.probe(it, "readinessProbe")}
        shows_all = OBJECTS["Service", SET["serviceName"]]["spec"].get("publishNotReadyAddresses")
        publish({f"{name}.{DOMAIN}": pod.address for name, pod in self.pods.items() if shows_all or name in ready})
        return ready

    def create(self, *numbers: int) -> None:
        for name in [f"wallet-{it}" for it in numbers]:
            self.pods[name] = self.run_pod(name, POD)
            if SET.get("podManagementPolicy") != "Parallel":
                until(f"{name} is ready", lambda: name in self.update())
        for name in [f"wallet-{it}" for it in numbers]:
            # A name appears some time after its pod.
            until(f"{name} has started", lambda: self.probe(name, "startupProbe"))

    def settle(self) -> None:
        until("all pods are ready", lambda: self.update() == set(self.pods))
        for name in self.pods:
            until(f"{name} is alive", lambda: self.probe(name, "livenessProbe"))

    def operate(self, line: str) -> None:
        self.succeeds(self.run_pod("backup", JOB, "almadiactl", *line.split()))

    def check_money(self, expected: int) -> None:
        for pod in self.pods.values():
            until("an answer", lambda: ask(pod.address, 8001, "/groups/acme/query", "balance")[0] == 200)
            self.assertEqual(json.loads(ask(pod.address, 8001, "/groups/acme/query", "balance")[1])["balance"]["free"], expected)

    def replace(self, name: str) -> None:
        old = self.pods.pop(name)
        if old.process.poll() is None:
            self.assertEqual(ask(old.address, 8001, "/groups/acme/call", {"deposit": 1})[0], 200)
            old.process.terminate()
            until("the pod is not ready", lambda: ask(old.address, 8001, "/ready")[0] == 503)
            self.succeeds(old, POD["terminationGracePeriodSeconds"])
        self.update()
        self.create(int(name.removeprefix("wallet-")))
        self.update()

    def run_update(self) -> Iterator[str]:
        """Plays kubectl for `update.sh`. Yields each pod that it deletes."""
        (self.folder / "kubectl").write_text(KUBECTL)
        (self.folder / "kubectl").chmod(0o755)
        variables, pipe = {"PATH": f"{self.folder}:{os.environ['PATH']}"}, subprocess.PIPE
        script = self.enterContext(subprocess.Popen([DEPLOY / "update.sh"], env=variables, stdin=pipe, stdout=subprocess.DEVNULL, stderr=pipe, text=True))
        self.addCleanup(script.kill)
        assert script.stderr
        for line in script.stderr:
            code, output = 0, ""
            match line.split()[2:]:
                case ["get", "statefulset", *_]:
                    output = "2"
                case ["get", "pods", *_]:
                    output = " ".join(self.pods) if "!=" in line else ""
                case ["exec", pod, "--", *command]:
                    is_running = self.pods[pod].process.poll() is None
                    code = self.run_pod("exec", POD, *command).process.wait(120) if is_running else 1
                case ["delete", "pod", pod]:
                    yield pod
                    self.replace(pod)
                case _:
                    self.fail(line)
            print(code, output, file=script.stdin, flush=True)
        self.assertEqual(script.wait(), 0)

    def test_the_cluster_forms_is_updated_grows_and_is_saved(self) -> None:
        founders = range(SET["replicas"])
        self.create(*founders)
        self.settle()
        self.operate("group create wallet acme")
        self.assertEqual(SET["updateStrategy"]["type"], "OnDelete")
        self.pods["wallet-2"].kill()
        first, *others = self.run_update()
        self.assertEqual(first, "wallet-2", "the pod that is down comes first")
        # The script takes the next pod if one cannot stop yet, so their order varies.
        self.assertCountEqual(others, ["wallet-0", "wallet-1"])
        deposits = len(founders) - 1
        self.check_money(deposits)

        for pod in self.pods.values():
            pod.kill()
        self.create(*founders)
        self.settle()
        self.create(len(founders))
        self.update()
        self.operate(f"member add wallet-{len(founders)}")
        self.settle()
        self.check_money(deposits)

        self.succeeds(self.run_pod("backup", JOB))
        (backup,) = (self.folder / "backup/backups").iterdir()
        self.assertIn("acme", run("almadiactl", "inspect", backup))
