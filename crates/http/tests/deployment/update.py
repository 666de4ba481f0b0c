"""The decisions of `update.sh`, with simulated answers of the pods. `kubernetes.py` runs it with real hosts."""

import os
import subprocess
import tempfile
import unittest
from pathlib import Path

from machines import DEPLOY

# A deleted pod comes back ready, unless it is in BROKEN. No pod is ever healthy.
KUBECTL = """#!/bin/sh
has() { case " $1 " in *" $2 "*) ;; *) return 1 ;; esac; }
is_up() { if has "$(xargs <deleted)" "$1"; then ! has "$BROKEN" "$1"; else ! has "$DOWN" "$1"; fi; }
for last; do :; done
case "$*" in
*' get statefulset '*) echo 2 ;;
*' get pods '*'!='*) echo "$OUTDATED" ;;
*' get pods '*) echo "$UPDATED" ;;
*' delete pod '*) echo "$last" >>deleted ;;
*' ready') is_up "$4" ;;
*' can-stop '*) is_up "$4" && ! has "$NEEDED" "$last" ;;
*) exit 1 ;;
esac
"""


class Decisions(unittest.TestCase):
    def update(self, outdated: str = "a b c", **pods: str) -> tuple[str, bool]:
        """Returns the pods that the script deletes, and whether it ends without waiting."""
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (folder / "deleted").touch()
        (folder / "kubectl").write_text(KUBECTL)
        (folder / "kubectl").chmod(0o755)
        variables = {"PATH": f"{folder}:{os.environ['PATH']}", "OUTDATED": outdated} | {name.upper(): it for name, it in pods.items()}
        with subprocess.Popen([DEPLOY / "update.sh"], cwd=folder, env=variables, stdout=subprocess.PIPE, text=True) as script:
            assert script.stdout
            if any(it.startswith("waiting") for it in script.stdout):
                script.kill()
        return " ".join((folder / "deleted").read_text().split()), script.returncode == 0

    def test_problems_do_not_stop_the_update(self) -> None:
        self.assertEqual(self.update(), ("a b c", True))

    def test_a_pod_that_is_down_gets_the_update_first(self) -> None:
        self.assertEqual(self.update(down="c"), ("c a b", True))

    def test_no_pod_stops_that_a_group_needs(self) -> None:
        self.assertEqual(self.update(needed="b"), ("a c", False))
        self.assertEqual(self.update(down="b c", needed="a b c"), ("", False))

    def test_no_pod_stops_without_an_answer(self) -> None:
        self.assertEqual(self.update(down="a b c"), ("", False))

    def test_no_ready_pod_stops_while_another_one_is_down(self) -> None:
        self.assertEqual(self.update("a b c d e", down="e", needed="e"), ("", False))
        self.assertEqual(self.update("b c", updated="a", down="a"), ("", False))

    def test_a_bad_update_reaches_only_one_pod(self) -> None:
        self.assertEqual(self.update(broken="a b c"), ("a", False))
        self.assertEqual(self.update("c", updated="a b", broken="c"), ("c", False))
