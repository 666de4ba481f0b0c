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

    from generated import AuthenticatedClient, Client
    from generated.api.callers import call, query
    from generated.api.operators import create_group, delete_group
    from generated.models import AnswerBalance, CommandDeposit, CommandTransfer, CreateGroupBody, QuestionBalance, ReplyFree, Transfer

    client, name = Client(url), f"python {uuid.uuid4()}"
    with open(os.path.expanduser("~/.almadia-token")) as file:
        operator = AuthenticatedClient(url, token=file.read().strip())
    create_group.sync(name, client=operator, body=CreateGroupBody(kind="wallet", replicas=1))
    for _ in range(2):
        assert call.sync(name, client=client, body=CommandDeposit(5), idempotency_key="17") == ReplyFree(5)
    assert call.sync(name, client=client, body=CommandTransfer(Transfer(to="missing", amount=2))) == ReplyFree(3)
    answer = query.sync(name, client=client, body=QuestionBalance.BALANCE)
    assert isinstance(answer, AnswerBalance) and (answer.balance.free, answer.balance.on_its_way) == (3, 2)
    problem = call.sync(name, client=client, body=CommandDeposit(-1))
    assert (problem.kind, problem.may_be_applied) == ("invalid", False)
    delete_group.sync(name, client=operator)
    assert query.sync(name, client=client, body=QuestionBalance.BALANCE).status == 404
print("the generated client works")
