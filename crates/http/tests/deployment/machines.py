"""Machines as network and mount namespaces on one bridge, with their own names, certificates and tokens."""

import http.client
import itertools
import json
import os
import ssl
import subprocess
import tempfile
import time
import unittest
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

DEPLOY = Path(__file__).resolve().parents[2] / "deploy"
TOKENS = {role: f"the-token-of-the-{role}" for role in ["callers", "operators", "monitors"]}
NUMBERS = itertools.count(2)


def run(*command: str | Path) -> str:
    done = subprocess.run(command, text=True, capture_output=True, timeout=120)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def until(what: str, condition: Callable[[], object], seconds: float = 120) -> None:
    end = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < end, f"this has not happened: {what}"
        time.sleep(0.2)


def ask(host: str, port: int, path: str, body: object = None, role: str = "callers", seconds: float = 30) -> tuple[int, str]:
    """Returns the status 0 if the connection fails. Like a kubelet, this does not check the certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    connection = http.client.HTTPSConnection(host, port, timeout=seconds, context=context)
    headers = {"content-type": "application/json"} | ({"authorization": f"Bearer {TOKENS[role]}"} if role else {})
    try:
        connection.request("GET" if body is None else "POST", path, None if body is None else json.dumps(body), headers)
        response = connection.getresponse()
        return response.status, response.read().decode()
    except (OSError, http.client.HTTPException) as error:
        return 0, repr(error)
    finally:
        connection.close()


def publish(addresses: Mapping[str, str]) -> None:
    """Replaces all names."""
    Path("/etc/hosts.new").write_text("".join(f"{it} {name}\n" for name, it in {"localhost": "127.0.0.1", **addresses}.items()))
    Path("/etc/hosts.new").replace("/etc/hosts")


def as_user(user: int, group: int) -> list[str]:
    """Returns the words that run a command without the rights of root."""
    return ["setpriv", f"--reuid={user}", f"--regid={group}", "--clear-groups"]


class Machine:
    """One process, by default with a new address. `mounts` maps its paths to folders."""

    def __init__(self, command: Sequence[str], variables: Mapping[str, str], mounts: Mapping[str, Path], log: Path, address: str) -> None:
        number = next(NUMBERS)
        self.address = address or f"192.0.2.{number}"
        hardware = f"02:00:00:00:01:{int(self.address.split('.')[3]):02x}"
        steps = ["echo", "read line", "ip link set lo up", f"ip address add {self.address}/24 dev eth0", "ip link set eth0 up"]
        for path, folder in mounts.items():
            folder.mkdir(parents=True, exist_ok=True)
            steps += [f"mkdir -p '{path}'", f"mount --bind '{folder}' '{path}'"]
        with log.open("a") as messages:
            self.process = subprocess.Popen(
                ["unshare", "--net", "--mount", "sh", "-ec", "\n".join([*steps, 'exec "$@" >&2']), "sh", *command],
                env={"PATH": os.environ["PATH"], **variables},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=messages,
            )
        assert self.process.stdout and self.process.stdout.readline()
        run(*f"ip link add machine{number} up master machines type veth peer eth0 address {hardware} netns {self.process.pid}".split())
        assert self.process.stdin
        with self.process.stdin, self.process.stdout:
            self.process.stdin.write(b"\n")

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


class Site(unittest.TestCase):
    """Needs the namespaces that `run.py` enters."""

    def setUp(self) -> None:
        assert Path("/etc/is-a-copy").exists(), "start the tests with run.py"
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.log = self.folder / "log"
        self.log.touch()
        self.addCleanup(lambda: os.environ.get("VERBOSE") and print(self.log.read_text()))
        self.openssl("ca", "-subj", "/CN=authority")

    def openssl(self, name: str, *more: str | Path) -> None:
        files: list[str | Path] = ["-keyout", self.folder / f"{name}.key", "-out", self.folder / f"{name}.crt"]
        run(*"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes".split(), *files, *more)

    def certificate(self, *names: str) -> dict[str, str]:
        """Returns the files of a secret for TLS."""
        authority: list[str | Path] = ["-CA", self.folder / "ca.crt", "-CAkey", self.folder / "ca.key", "-subj", "/CN=wallet"]
        others = "subjectAltName=" + ",".join(f"DNS:{it}" for it in names)
        self.openssl("tls", *authority, "-addext", "basicConstraints=CA:FALSE", "-addext", others)
        return {it: (self.folder / it).read_text() for it in ["tls.crt", "tls.key", "ca.crt"]}

    def start(self, command: Sequence[str], variables: Mapping[str, str], mounts: Mapping[str, Path], address: str = "") -> Machine:
        machine = Machine(command, variables, mounts, self.log, address)
        self.addCleanup(machine.kill)
        return machine

    def succeeds(self, machine: Machine, seconds: float = 120) -> None:
        self.assertEqual(machine.process.wait(seconds), 0, self.log.read_text()[-3000:])
