"""One page in Chromium, through the pipe of its DevTools protocol."""

import json
import subprocess
from pathlib import Path
from typing import Any

FLAGS = "--headless --no-sandbox --disable-gpu --disable-quic --no-first-run --disable-background-networking --disable-component-update --disable-sync"


class Browser:
    def __init__(self, url: str, folder: Path) -> None:
        command = ["chromium", *FLAGS.split(), "--ignore-certificate-errors", "--no-proxy-server", "--remote-debugging-pipe", f"--user-data-dir={folder}"]
        self.process = subprocess.Popen(["sh", "-c", 'exec "$@" 3<&0 4>&1 >/dev/null 2>&1', "sh", *command], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.session: dict[str, str] = {}
        target = self.call("Target.createTarget", url="about:blank")["targetId"]
        self.session = {"sessionId": self.call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]}
        self.call("Page.navigate", url=url)

    def call(self, method: str, **parameters: object) -> Any:
        assert self.process.stdin and (output := self.process.stdout)
        self.process.stdin.write(json.dumps({"id": 1, "method": method, "params": parameters, **self.session}).encode() + b"\0")
        self.process.stdin.flush()
        while True:
            text = bytearray()
            while (byte := output.read(1)) != b"\0":
                assert byte, "the browser has ended"
                text += byte
            if "id" in (message := json.loads(text)):
                return message.get("result", {})

    def evaluate(self, script: str) -> Any:
        return self.call("Runtime.evaluate", expression=script, returnByValue=True).get("result", {}).get("value")

    def close(self) -> None:
        with self.process:
            self.process.terminate()
