"""Generates a Python client from the OpenAPI document of a running wallet, and uses it. The argument is the URL of a host."""

import os
import subprocess
import sys
import tempfile
import urllib.request
import uuid

url = sys.argv[1]
with tempfile.TemporaryDirectory() as folder:
    document, _ = urllib.request.urlretrieve(f"{url}/openapi.json", os.path.join(folder, "openapi.json"))
    package = os.path.join(folder, "generated")
    generate = ["openapi-python-client", "generate", "--fail-on-warning", "--meta", "none"]
    subprocess.run([*generate, "--path", document, "--output-path", package], check=True)
    sys.path.append(folder)

    from generated import Client
    from generated.api.callers import call, query
    from generated.api.operators import create_group, delete_group
    from generated.models import CreateGroupBody

    client, name = Client(url), f"python {uuid.uuid4()}"
    create_group.sync(name, client=client, body=CreateGroupBody(kind="wallet", replicas=1))
    for _ in range(2):
        assert call.sync(name, client=client, body={"deposit": 5}, idempotency_key="17") == {"free": 5}
    assert query.sync(name, client=client, body="balance")["balance"]["free"] == 5
    problem = call.sync(name, client=client, body="expire")
    assert (problem.kind, problem.may_be_applied) == ("forbidden", False)
    delete_group.sync(name, client=client)
    assert query.sync(name, client=client, body="balance").status == 404
print("the generated client works")
