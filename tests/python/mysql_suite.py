"""Runs MySQL's packaged InnoDB tests against Sixfold, with forced eviction and with every page write compared.

A test passes if its output equals the packaged result, or that of a stock server with the same settings. Anything else
fails the run, unless the test is left out for one of the reasons below. mysql_pages.py runs those that restart the
server.
"""

import argparse
import re
import textwrap
from pathlib import Path

from mariadb_suite import FAILED, LIKE_STOCK, PASSED, SKIPPED, STOPS, Server, report_and_exit
from mysql_pages import REFUSED, SUITES, disabled_tests, text_of
from mysql_servers import side_by_side

ROOT = "usr/lib/mysql-test"
STOPS_ALIKE = "stops at the same place on a stock server that has the same settings"

# Why a test cannot run against an external server, and how its text shows that.
LEFT_OUT = {
    "needs a debug build": r"have_debug|debug_sync|set\s+(session\s+|global\s+)?debug\b",
    **{f"uses what is refused: {what}": pattern for what, pattern in REFUSED.items()},
    "restarts the server or reads its files": (
        r"(restart|shutdown|kill|start)_mysqld|expect_crash|datadir|\bperl\b|\bexec\b|search_pattern|for export"
    ),
    "uses another storage engine": r"engine\W+(myisam|memory|heap|csv|merge|archive)|have_myisam",
    "sets a variable that is read-only here": (
        r"binlog_format\s*=|innodb_(flush_log_at_trx|log_checksums|doublewrite|extend_and_init|buffer_pool_(dump|load))"
        r"|sync_binlog|\bpersist"
    ),
    "is marked as big": r"big_test",
    "needs a second server": r"init_source_replica|master-slave",
}
# The same for single tests.
EXCLUDED = {
    "innodb.create_index_with_disable_sort_file_cache": "restarts the server or reads its files",
    "innodb.innodb_open_file_hang": "needs its own server options",
    "innodb.default_row_format": "uses what is refused: compressed tables",
}
# What the packaged results assume.
ASSUMED = ["innodb_buffer_pool_size=24M", "innodb_redo_log_capacity=10M", "local_infile=1"]


class MysqlServer(Server):
    list_variables = """SELECT variable_name, variable_value FROM performance_schema.global_variables
        WHERE variable_name NOT RLIKE '^(gtid|innodb_monitor|innodb_(buffer_pool|ft_aux).*(now|table))'"""
    list_prepared = "XA RECOVER CONVERT XID"

    def __init__(self, port: int, socket: Path, packages: Path, scratch: Path) -> None:
        """The test program opens its further connections through the socket, whatever protocol it is given."""
        super().__init__(port, packages, scratch)
        self.socket = socket

    def locate(self, name: str) -> tuple[Path, list]:
        suite, _, test = name.partition(".")
        program = [self.packages / "usr/bin/mysqltest", "--no-defaults", f"--tmpdir={self.scratch}"]
        program += [f"--socket={self.socket}", f"--character-sets-dir={self.packages}/usr/share/mysql/charsets"]
        return self.packages / ROOT / f"suite/{suite}/t/{test}.test", program


def judge(name: str, ours: Server, stock: Server) -> str:
    outcome, said = ours.run(name)
    if outcome == PASSED:
        return PASSED
    theirs, they_said = stock.run(name)
    if outcome == theirs == SKIPPED:
        return SKIPPED
    if outcome == theirs and said == they_said != "timed out":
        if outcome == STOPS:
            print(textwrap.indent(said[:400].strip(), "    "))
        return STOPS_ALIKE if outcome == STOPS else LIKE_STOCK
    print(f"--- Sixfold:\n{said[-2000:]}\n--- stock:\n{they_said[-2000:]}")
    return FAILED


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sixfold", type=Path, required=True, help="the sixfold binary")
    parser.add_argument("--packages", type=Path, required=True, help="the unpacked tests, with their server")
    parser.add_argument("--report", type=Path, required=True, help="gets every test's outcome")
    parser.add_argument("--port", type=int, default=11316, help="the first of three free ports")
    parser.add_argument("word", nargs="?", default="", help="run only the tests whose names match this")
    given = parser.parse_args()
    packages, outcomes = given.packages.resolve(), {}
    root, server, evicting = packages / ROOT, packages / "usr/sbin/mysqld", {"SIXFOLD_EVICT_EVERYTHING": "true"}
    disabled = disabled_tests(root)
    with side_by_side(given.sixfold, server, given.port, ASSUMED, [], evicting) as servers:
        scratch = servers.scratch
        ours = MysqlServer(servers.our_port, scratch / "cluster/instances/writer/run/mysqld.sock", packages, scratch)
        stock = MysqlServer(servers.stock_port, scratch / "stock/s", packages, scratch)
        for test in sorted(test for suite in SUITES for test in root.glob(f"suite/{suite}/t/*.test")):
            name, text = f"{test.parents[1].name}.{test.stem}", text_of(test, root)
            if not re.search(given.word, name):
                continue
            reason = next((why for why, pattern in LEFT_OUT.items() if re.search(pattern, text, re.IGNORECASE)), None)
            outcome = "is disabled by MySQL" if name in disabled else EXCLUDED.get(name, reason)
            if outcome is None:
                outcome = judge(name, ours, stock)
                print(f"{name}: {outcome}", flush=True)
            outcomes[name] = outcome
        ours.reset()
        servers.command("verify-volume")
    report_and_exit(outcomes, given.report)


if __name__ == "__main__":
    main()
