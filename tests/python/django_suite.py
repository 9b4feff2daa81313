"""Runs Django's own tests with its MySQL back end, on Sixfold and on a stock server, and compares their outcomes.

Half of them run before the cluster's writer is killed. The rest run on the replica that takes over, in the same
databases.
"""

import argparse
import os
import re
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path

from mysql_servers import Servers, side_by_side, wait_until_writable

# The tests of the back end itself, and of what depends most on the server: DDL, transactions, locks and types.
LABELS = [
    *["backends", "introspection", "inspectdb", "transactions", "transaction_hooks", "select_for_update", "indexes"],
    *["schema", "constraints", "model_fields", "bulk_create", "multiple_database", "db_functions", "migrations"],
]
SETTINGS = """
import pymysql

pymysql.install_as_MySQLdb()
SERVER = dict(ENGINE="django.db.backends.mysql", HOST="127.0.0.1", PORT={port}, USER="root")
DATABASES = {{"default": dict(SERVER, NAME="django"), "other": dict(SERVER, NAME="other")}}
SECRET_KEY = "only for tests"
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
USE_TZ = False
"""


def run(tests: Path, servers: Servers, port: int, labels: list[str]) -> tuple[int, str, set[str]]:
    """How many tests have run, the line that counts their outcomes, and those that have failed."""
    (servers.scratch / f"on_{port}.py").write_text(SETTINGS.format(port=port))
    script = tests.resolve() / "runtests.py"
    command = [sys.executable, script, f"--settings=on_{port}", "--noinput", "--keepdb", "--parallel=1", *labels]
    environment = {**os.environ, "PYTHONPATH": str(servers.scratch)}
    # One test leaves a folder `cache` in the working directory, and a later run would take that label for its path.
    with tempfile.TemporaryDirectory(dir=servers.scratch) as empty:
        said = subprocess.run(command, cwd=empty, env=environment, capture_output=True, text=True, check=False).stderr
    summary = re.search(r"^Ran (\d+) tests? in .*\n\n(.*)", said, re.MULTILINE)
    if not summary:
        sys.exit(f"the tests did not run on port {port}:\n{said[-4000:]}")
    print(f"port {port}: {summary[0]}".replace("\n\n", ": "), flush=True)
    return int(summary[1]), summary[2], set(re.findall(r"^(?:FAIL|ERROR): \S+ \(([\w.]+)\)", said, re.MULTILINE))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sixfold", type=Path, required=True, help="the sixfold binary")
    parser.add_argument("--server", type=Path, required=True, help="mysqld")
    parser.add_argument("--tests", type=Path, required=True, help="the folder `tests` of Django's source")
    parser.add_argument("--port", type=int, default=11326, help="the first of three free ports")
    parser.add_argument("labels", nargs="*", default=LABELS, help="at least two of its folders, or `all`")
    given = parser.parse_args()
    labels, counts = given.labels, Counter[str]()
    if labels == ["all"]:
        labels = sorted(file.parent.name for file in given.tests.glob("*/__init__.py"))
        labels = [label for label in labels if label not in ("gis_tests", "import_error_package", "test_runner_apps")]
    with side_by_side(given.sixfold, given.server, given.port, [], ["--replicas=1"], {}) as servers:
        for half in (labels[: len(labels) // 2], labels[len(labels) // 2 :]):
            if counts:
                servers.command("dev", "kill", "writer")
                wait_until_writable(servers.our_port)
                servers.command("dev", "start", "writer")
            ours, stock = (run(given.tests, servers, port, half) for port in (servers.our_port, servers.stock_port))
            counts.update(
                {"tests": ours[0], "fail on stock too": len(ours[2] & stock[2]), "halves differ": ours != stock}
            )
            for name in sorted(ours[2] ^ stock[2]):
                print(f"fails only on {'Sixfold' if name in ours[2] else 'stock'}: {name}")
        servers.command("verify-volume")
    print(dict(counts))
    sys.exit(1 if counts["halves differ"] else 0)


if __name__ == "__main__":
    main()
