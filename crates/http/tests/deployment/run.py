"""Runs the files in `deploy/` with the wallet. Arguments: the `target/debug` with the programs, and optionally the names of tests.

It needs Linux, root, and Debian's `chromium iproute2 nginx-light openssl prometheus python3-yaml`. Everything happens in namespaces of its
own, which have a copy of /etc and no route to any network. VERBOSE=1 prints the messages of the hosts.
"""

import os
import shutil
import sys
import tempfile
import unittest
from pathlib import Path

sys.dont_write_bytecode = True

from machines import run  # noqa: E402

if sys.argv[1] != "--inside":
    os.execvp("unshare", ["unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child", sys.executable, __file__, "--inside", *sys.argv[1:]])

with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as name:
    folder, target = Path(name), Path(sys.argv[2]).resolve()
    (folder / "bin").mkdir()
    for program in ["examples/wallet", "almadiactl"]:
        shutil.copy(target / program, folder / "bin")
    run("cp", "-a", "/etc", folder)
    (folder / "etc/is-a-copy").touch()
    (folder / "etc/nsswitch.conf").unlink(missing_ok=True)
    (folder / "etc/nsswitch.conf").write_text("passwd: files\ngroup: files\nhosts: files\n")
    run("mount", "--bind", folder / "etc", "/etc")
    run("mount", "--bind", folder / "bin", "/usr/local/bin")
    for path in ["/var/lib", "/var/log"]:
        run("mount", "-t", "tmpfs", "none", path)
    os.environ["PATH"] = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
    for line in ["link set lo up", "link add machines up address 02:00:00:00:00:01 type bridge", "address add 192.0.2.1/24 dev machines"]:
        run("ip", *line.split())
    names = sys.argv[3:] or ["alerts", "update", "kubernetes", "systemd"]
    sys.exit(not unittest.main(module=None, argv=["run.py", "-v", *names], exit=False).result.wasSuccessful())
