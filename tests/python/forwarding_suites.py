"""Runs psycopg's and asyncpg's own suites at a forwarding replica. Whatever fails there must fail on the writer too.

Usage: forwarding_suites.py DRIVERS WRITER_PORT REPLICA_PORT [SUITE]

DRIVERS is the directory that `make install-drivers` fills.
"""

import os
import re
import signal
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

import psycopg

OTHER_HOSTS = "looks up or connects to other hosts or ports"
TIMER = "leaves a timer running, which kills its own script if that exits slowly"
NO_SERVER = "tests the driver alone"


@dataclass
class Suite:
    name: str
    database: str
    # A run in which fewer tests pass has not tested much.
    least_passed: int
    # Options of pytest that leave tests out, with the reason.
    left_out: dict[str, str]


SUITES = [
    Suite(
        "psycopg",
        "psycopg_test",
        4000,
        {
            "--ignore-glob=tests/test_dns*": OTHER_HOSTS,
            "--ignore-glob=tests/test_conninfo*": OTHER_HOSTS,
            "--ignore=tests/test_module.py": OTHER_HOSTS,
            "-k=not (test_connect_error_multi_hosts or test_resolve_ or test_connect_args or test_connect_badargs"
            " or test_ping or _leak)": OTHER_HOSTS + ", or only counts the driver's objects",
            "--deselect=tests/test_concurrency.py::test_eintr": TIMER,
            "--deselect=tests/test_concurrency_async.py::test_eintr": TIMER,
            "--deselect=tests/pq/test_pgconn.py::test_pgconn_ptr": "mixes two builds of libpq",
            "--ignore=tests/pool": "belongs to psycopg_pool, and " + OTHER_HOSTS,
            "--ignore=tests/crdb": "needs CockroachDB",
            "--ignore=tests/scripts": NO_SERVER,
            "--ignore=tests/test_typing.py": NO_SERVER,
            "--ignore-glob=tests/test_waiting*": NO_SERVER,
            "-m=not (proxy or mypy or timing or flakey)": "listens on all addresses, needs mypy, or asserts speed",
        },
    ),
    Suite(
        "asyncpg",
        "postgres",
        250,
        {
            "--deselect=tests/test_connect.py::TestConnectParams": OTHER_HOSTS,
            "--deselect=tests/test_connect.py::TestConnectionCleanup": NO_SERVER,
            "--deselect=tests/test_connect.py::TestGssAuthentication": "needs Kerberos",
            "--deselect=tests/test_connect.py::TestConnectionAttributes": "starts servers of its own",
            "--deselect=tests/test_introspection.py::TestIntrospection::test_introspection_on_large_db": "is timed",
            "--ignore=tests/test__sourcecode.py": NO_SERVER,
            "--ignore=tests/test_subinterpreters.py": NO_SERVER,
        },
    ),
]

# Tests that pass only on the writer, and why they cannot apply to a replica.
IS_STANDBY = "a replica says that it is a standby, so that drivers can tell it from the writer"
CANNOT_APPLY = {
    r"::test_connect_tsa(_bad)?\[.*(read-write|primary|read-only|standby)": IS_STANDBY,
    r"::test_set_transaction_param_implicit\[.*read_only-True": IS_STANDBY,
    r"::test_pool_min_size_backs_off_on_target_attribute_mismatch": IS_STANDBY,
}


def why_not(test: str) -> str:
    return next((reason for pattern, reason in CANNOT_APPLY.items() if re.search(pattern, test)), "")


def run(suite: Suite, drivers: Path, writer: int, port: int, options: list[str]) -> tuple[int, dict[str, str]]:
    """Runs tests in a new database; returns how many passed, and the others' messages."""
    database = suite.database
    with psycopg.connect(host="127.0.0.1", port=writer, user="postgres", dbname="template1", autocommit=True) as admin:
        admin.execute(f"drop database if exists {database} with (force)")
        admin.execute(f"create database {database}")
        # The suites expect one connection to see at once what another has committed.
        admin.execute("alter role postgres set sixfold.consistency = global")
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PG")} | {
        "PGHOST": "127.0.0.1",
        "PGPORT": str(port),
        "PGSSLMODE": "disable",
        "PGUSER": "postgres",
        "PGDATABASE": database,
        "PSYCOPG_TEST_DSN": f"host=127.0.0.1 port={port} user=postgres dbname={database}",
    }
    with tempfile.NamedTemporaryFile(suffix=".xml") as results:
        pytest = [sys.executable, "-m", "pytest", "-q", "--tb=line", "-rN", "--rootdir=.", "--timeout=300"]
        command = [*pytest, f"--junitxml={results.name}", *suite.left_out, *options, "tests"]
        status = subprocess.run(command, cwd=drivers / suite.name, env=environment, check=False).returncode
        if status not in (0, 1):
            sys.exit(f"pytest ended with status {status} in {suite.name}'s suite")
        cases = list(ElementTree.parse(results.name).iter("testcase"))
    failed = {
        f"{case.get('classname')}::{case.get('name')}": outcome.get("message", "")
        for case in cases
        for outcome in case
        if outcome.tag in ("failure", "error")
    }
    return sum(len(case) == 0 for case in cases), failed


def check(suite: Suite, drivers: Path, writer: int, replica: int) -> bool:
    passed, failed = run(suite, drivers, writer, replica, ["--cache-clear"])
    on_writer = run(suite, drivers, writer, writer, ["--last-failed"])[1] if failed else {}
    # What the first run has left behind may make a test fail on the writer in another way.
    alike = [name for name in on_writer if on_writer[name].split(":")[0] == failed.get(name, "").split(":")[0]]
    differing = [name for name in failed if name not in alike and not why_not(name)]
    for name, message in failed.items():
        verdict = "DIFFERS" if name in differing else why_not(name) or "fails on the writer too"
        print(f"{name}: {verdict}: {message[:200]}")
    print(f"{suite.name}: {passed} passed, {len(alike)} fail on the writer too, {len(differing)} differ")
    return not differing and passed >= suite.least_passed


def main(drivers: str, writer: str, replica: str, only: str = "") -> None:
    # A background job ignores SIGINT, and so would the programs that test Ctrl-C.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    chosen = [suite for suite in SUITES if only in ("", suite.name)]
    results = [check(suite, Path(drivers), int(writer), int(replica)) for suite in chosen]
    sys.exit(0 if results and all(results) else 1)


if __name__ == "__main__":
    main(*sys.argv[1:])
