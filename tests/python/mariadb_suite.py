"""Runs MariaDB's packaged InnoDB tests against Sixfold, with forced eviction.

A test passes if its output equals the packaged result. Otherwise it is also run on a stock server
with the same settings. It still passes if both run to its end with the same output. Anything else
fails the run, unless the test is left out for one of the reasons below.
"""

import argparse
import contextlib
import os
import re
import signal
import subprocess
import sys
import tempfile
import textwrap
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pymysql

SUITE = "usr/share/m*/m*-test"
PASSED, FAILED, SKIPPED, DIFFERS, STOPS = "passed", "FAILED", "skips itself", "differs", "stops"
LIKE_STOCK = "passed, with a stock server's output instead of the packaged one"
TEST_SECONDS = 180

# Why a test cannot run against an external server, and how its text shows that.
LEFT_OUT = {
    "needs a debug build": r"have_debug|debug_sync|debug_dbug",
    "restarts the server or reads its files": (
        r"restart_mysqld|(shutdown|kill|start)_mysqld|datadir|\bperl\b|\bexec\b|search_pattern"
        r"|(dis|im)(card|port) tablespace|import_(begin|end)\.inc|data directory"
    ),
    "uses ROW_FORMAT=COMPRESSED, which is refused": r"row_format\W+compressed|key_block_size|alter_algorithm\.inc",
    "uses another storage engine": r"engine\W+(myisam|aria|memory|heap|csv|merge)",
    "sets a variable that is read-only here": (
        r"binlog_format|innodb_(flush_log_at_trx|checksum_alg|change_buffering"
        r"|undo_log_trunc|log_file_(size|buff)|buffer_pool_dump|read_only_compressed)"
    ),
    "is marked as big": r"big_test",
    "needs a second server": r"master-slave\.inc",
}
# The same for single tests.
EXCLUDED = {
    "compression_providers_unloaded": "needs its own server options",
    "innodb_ctype_ldml": "needs its own server options",
    "innodb_skip_innodb_is_tables": "needs its own server options",
    "innodb_bug38231": "expects to have the only session",
    "temp_table_savepoint": "restarts the server or reads its files",
}
# What the packaged results assume.
ASSUMED = [
    "innodb_buffer_pool_size=8M",
    "innodb_log_file_size=10M",
    "key_buffer_size=1M",
    "sort_buffer_size=256K",
    "max_heap_table_size=1M",
    "use_stat_tables=preferably",
    "histogram_type=json_hb",
    "local_infile=1",
    "innodb_undo_tablespaces=0",
]
# Those of Sixfold's fixed settings that a test can observe.
FIXED = [
    "log_bin=binlog",
    "binlog_format=ROW",
    "log_bin_trust_function_creators=1",
    "enforce_storage_engine=InnoDB",
    "innodb_read_only_compressed=1",
    "innodb_doublewrite=0",
    "innodb_use_native_aio=0",
    "innodb_flush_method=fsync",
    "symbolic_links=0",
]
# The tests call this to keep messages in the server's log from failing them.
PREPARE = ["CREATE DATABASE mtr", "CREATE PROCEDURE mtr.add_suppression(pattern TEXT) DO 0"]
KEPT = {"information_schema", "performance_schema", "mysql", "sys", "mtr"}
VARIABLES = """SELECT variable_name, global_value FROM information_schema.system_variables
    WHERE read_only = 'NO' AND variable_scope <> 'SESSION ONLY' AND variable_name NOT LIKE 'gtid%'
    AND variable_name NOT LIKE 'innodb_monitor%' AND global_value IS NOT NULL"""


class Server:
    """A running server, which is put back to its first state before each test."""

    list_variables = VARIABLES
    list_prepared = "XA RECOVER FORMAT = 'SQL'"

    def __init__(self, port: int, packages: Path, scratch: Path) -> None:
        self.port, self.packages, self.scratch = port, packages, scratch
        deadline = time.monotonic() + 120
        while True:
            with contextlib.suppress(pymysql.OperationalError):
                self.session = pymysql.connect(host="127.0.0.1", port=port, user="root")
                break
            if time.monotonic() > deadline:
                sys.exit(f"no server on port {port}")
            time.sleep(0.2)
        self.session.autocommit(value=True)
        for statement in PREPARE:
            self.query(statement)
        self.variables = dict(self.query(self.list_variables))

    def query(self, sql: str, *values: object) -> tuple:
        with self.session.cursor() as cursor:
            cursor.execute(sql, values or None)
            return tuple(cursor.fetchall())

    def reset(self) -> None:
        """Fails if the server has died, since the session is the first one."""
        others = "SELECT id FROM information_schema.processlist WHERE user = 'root' AND id <> %s"
        for (session,) in self.query(others, self.session.thread_id()):
            with contextlib.suppress(pymysql.OperationalError):
                self.query("KILL %s", session)
        for name, value in self.query(self.list_variables):
            if (first := self.variables.get(name, value)) != value:
                self.query(f"SET GLOBAL {name} = %s", int(first) if first.isdigit() else first)
        for *_, xid in self.query(self.list_prepared):
            with contextlib.suppress(pymysql.OperationalError):
                self.query(f"XA ROLLBACK {xid}")
        self.query("SET foreign_key_checks = 0")
        for (name,) in self.query("SHOW DATABASES"):
            if name not in KEPT:
                self.query(f"DROP DATABASE `{name.replace('`', '``')}`")
        self.query("CREATE DATABASE test")

    def locate(self, name: str) -> tuple[Path, list]:
        """A test's file, and the program that runs it with the options that only that program has."""
        suite = next(self.packages.glob(SUITE))
        program = [self.packages / "usr/bin/mariadb-test", "--no-defaults", "--skip-ssl"]
        return suite / f"suite/innodb/t/{name}.test", [*program, f"--suite-dir={suite}/suite/innodb/"]

    def run(self, name: str) -> tuple[str, str]:
        """The outcome, and what the test program said."""
        self.reset()
        test, program = self.locate(name)
        suite, folder = test.parents[3], f"suite/{test.parents[1].name}"
        combinations, wanted = options(test)
        for variable, value in wanted:
            # Many only enable a plugin that is on anyway.
            with contextlib.suppress(pymysql.Error):
                self.query(f"SET GLOBAL {variable} = %s", int(value) if value.isdigit() else value)
        command = [
            *program,
            *["--silent", "--user=root", "--database=test", "--protocol=tcp", "--host=127.0.0.1"],
            *[f"--port={self.port}", f"--logdir={self.scratch}", f"--basedir={suite}/"],
            f"--test-file={folder}/t/{test.name}",
            f"--result-file={folder}/r/{test.stem}.result",
        ]
        environment = {
            **os.environ,
            "MYSQLTEST_VARDIR": str(self.scratch),
            "MYSQL_TMP_DIR": str(self.scratch),
            "MYSQL_TEST_DIR": str(suite),
            "MTR_COMBINATIONS": ",".join([*combinations, "innodb"]),
            "MASTER_MYPORT": str(self.port),
        }
        try:
            done = subprocess.run(
                command,
                cwd=suite,
                env=environment,
                capture_output=True,
                timeout=TEST_SECONDS,
                check=False,
            )
        except subprocess.TimeoutExpired:
            return STOPS, "timed out"
        said = (done.stdout + done.stderr).decode(errors="replace")
        # The header of a difference has the time.
        said = re.sub(r"(?m)^\+\+\+ .*", "", said)
        failure = DIFFERS if re.search(r"Result (length|content) mismatch", said) else STOPS
        return {0: PASSED, 62: SKIPPED}.get(done.returncode, failure), said


@contextlib.contextmanager
def running(command: list, environment: dict[str, str]) -> Iterator[subprocess.Popen]:
    process = subprocess.Popen(command, env={**os.environ, **environment}, stdout=subprocess.PIPE)
    try:
        yield process
    finally:
        process.send_signal(signal.SIGTERM)
        process.wait()


def options(test: Path) -> tuple[list[str], list[tuple[str, str]]]:
    """The variants of a test to which its packaged result belongs, and its server options as variables and values."""
    included = re.findall(r"source\s+(\S+)\.inc", test.read_text(errors="replace"))
    stems = [test.with_suffix("")] + [base / name for name in included for base in (test.parent, test.parents[3])]
    files = [Path(f"{stem}{ending}") for stem in stems for ending in (".opt", "-master.opt")]
    names, text = [], " ".join(file.read_text() for file in files if file.exists())
    patched = {part for file in test.parents[1].glob(f"r/{test.stem},*.rdiff") for part in file.stem.split(",")}
    for file in filter(Path.exists, (Path(f"{stem}.combinations") for stem in stems)):
        variants = re.findall(r"(?m)^\[(.*)\]([^[]*)", file.read_text())
        name, more = min(variants, key=lambda variant: variant[0] in patched)
        names.append(name)
        text += " " + more
    found = re.findall(r"(?:^|\s)(?:--)?(?:loose-)?(skip-)?(\w[\w-]*)(=\S*)?", re.sub(r"#.*", "", text))
    values = [(name, value[1:] if value else "0" if skip else "1") for skip, name, value in found]
    return names, [(name.replace("-", "_"), value.strip("'\"")) for name, value in values]


def reason_to_leave_out(test: Path) -> str | None:
    text = test.read_text(errors="replace")
    return next((reason for reason, pattern in LEFT_OUT.items() if re.search(pattern, text, re.IGNORECASE)), None)


def judge(name: str, ours: Server, stock: Server) -> str:
    outcome, said = ours.run(name)
    if outcome == PASSED:
        return PASSED
    theirs, they_said = stock.run(name)
    if outcome == theirs == SKIPPED:
        return SKIPPED
    if outcome == theirs == DIFFERS and said == they_said:
        return LIKE_STOCK
    print(f"--- Sixfold:\n{said[-2000:]}\n--- stock:\n{they_said[-2000:]}")
    return FAILED


def compare(tests: list[Path], ours: Server, stock: Server) -> dict[str, str]:
    outcomes = {}
    for test in tests:
        outcome = EXCLUDED.get(test.stem) or reason_to_leave_out(test)
        if outcome is None:
            outcome = judge(test.stem, ours, stock)
            print(f"{test.stem}: {outcome}", flush=True)
        outcomes[test.stem] = outcome
    ours.reset()
    return outcomes


def report_and_exit(outcomes: dict[str, str], file: Path) -> None:
    counts = Counter(outcomes.values())
    with file.open("w") as report:
        for outcome, count in counts.most_common():
            print(f"{count:4} {outcome}")
            names = " ".join(test for test in outcomes if outcomes[test] == outcome)
            print(
                f"{outcome} ({count})",
                textwrap.fill(names, 120, initial_indent="  ", subsequent_indent="  ", break_on_hyphens=False),
                sep="\n",
                file=report,
            )
    sys.exit(1 if counts[FAILED] or not counts[PASSED] else 0)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sixfold", type=Path, required=True, help="the sixfold binary")
    parser.add_argument("--packages", type=Path, required=True, help="unpacked mariadb-test*.deb")
    parser.add_argument("--server", type=Path, default="/usr/sbin/mariadbd", help="mariadbd of the same release")
    parser.add_argument("--report", type=Path, required=True, help="gets every test's outcome")
    parser.add_argument("--port", type=int, default=11306, help="the first of three free ports")
    parser.add_argument("words", nargs="*", help="run only tests whose names contain one")
    given = parser.parse_args()
    packages = given.packages.resolve()
    os.environ["SIXFOLD_MARIADBD"] = str(given.server)
    base, assumed = given.server.parents[1], ASSUMED
    if b" 10.11." in subprocess.check_output([given.server, "--no-defaults", "--version"]):
        assumed = [*ASSUMED, "character_set_server=latin1"]
        os.environ["LD_LIBRARY_PATH"] = ":".join(str(path) for path in packages.glob("usr/lib/*-linux-gnu"))
    subprocess.run([packages / "usr/bin/mariadb-test", "--version"], check=True)
    tests = sorted((next(packages.glob(SUITE)) / "suite/innodb/t").glob("*.test"))
    tests = [test for test in tests if any(word in test.stem for word in given.words or [""])]

    with tempfile.TemporaryDirectory(prefix="sixfold-mariadb-") as name:
        scratch = Path(name)
        scratch.chmod(0o755)
        data = [f"--basedir={base}", f"--datadir={scratch}/stock", *(f"--{setting}" for setting in assumed)]
        install = [base / "bin/mariadb-install-db", "--no-defaults", "--skip-test-db", *data]
        install.append("--auth-root-authentication-method=normal")
        subprocess.run(install, capture_output=True, check=True)
        stock = [given.server, "--no-defaults", "--user=root", "--log-error=log", *data]
        stock += ["--socket=s", "--bind-address=127.0.0.1", f"--port={given.port + 2}"]
        stock += [f"--{setting}" for setting in FIXED]
        up = [given.sixfold, "dev", "up", "--engine=mysql", "--backup=off", f"--port={given.port}"]
        up += [f"--dir={scratch}/cluster", *(f"--set={setting}" for setting in assumed)]
        with running(stock, {}), running(up, {"SIXFOLD_EVICT_EVERYTHING": "true"}) as cluster:
            if not cluster.stdout or not cluster.stdout.readline().startswith(b"ready: "):
                sys.exit("the cluster did not start")
            servers = (Server(given.port + offset, packages, scratch) for offset in (0, 2))
            try:
                outcomes = compare(tests, *servers)
            except pymysql.Error:
                log = (scratch / "cluster/log/writer.log").read_text(errors="replace")
                # A restart follows a crash, and pushes its backtrace out of the log's end.
                crash = log.find("got signal")
                print(log[max(crash - 2000, 0) : crash + 6000] if crash >= 0 else log[-4000:])
                raise

    report_and_exit(outcomes, given.report)


if __name__ == "__main__":
    main()
