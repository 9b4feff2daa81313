"""Runs MySQL's packaged InnoDB tests with the oracle of crates/testing/mysql-oracle in the server.

The oracle compares every page write with the page built from redo, and answers later reads with that page. A test that
fails is run again on a stock server, and counts against Sixfold only if it passes there.
"""

import argparse
import re
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path

SUITES = ["innodb", "innodb_fts", "innodb_gis", "innodb_undo"]
# What Sixfold refuses, and how a test's text shows that. The oracle would stop checking at such a test.
REFUSED = {
    "compressed tables": r"row_format\W+compressed|(key|file)_block_size|compression\s*=|page_zip",
    "InnoDB's encryption": r"encrypt|keyring",
    "files outside the data directory": r"data directory|innodb.directories|(data.home|group.home).dir|undo.directory",
    "importing tablespaces": r"(discard|import)\s+(partition\s.*)?tablespace",
    "turning the redo log off": r"disable innodb redo_log",
    "other page sizes or checksums": r"innodb.page.size\W+\d|checksum.algorithm",
    "cloning": r"clone_plugin|have_clone",
}


def text_of(test: Path, root: Path) -> str:
    """The test with its options, and with what it includes from its own suite."""
    text = test.read_text(errors="replace")
    names = re.findall(r"source\s+(\S*(?:suite/innodb|innodb_)\S+?\.inc)", text)
    others = [test.with_name(f"{test.stem}-master.opt"), *(root / name for name in names)]
    return text + "".join(file.read_text(errors="replace") for file in others if file.is_file())


def disabled_tests(root: Path) -> set[str]:
    lists = [root / "collections/disabled.def", *root.glob("suite/*/t/disabled.def")]
    return {name for file in lists for name in re.findall(r"^([\w.-]+)\s*:", file.read_text(), re.MULTILINE)}


def run(root: Path, tests: list[str], options: list[str]) -> dict[str, str]:
    """The outcome of each test."""
    with tempfile.TemporaryDirectory() as scratch:
        command = [
            *["perl", "mysql-test-run.pl", f"--vardir={scratch}/var", "--force", "--max-test-fail=0", "--retry=0"],
            *["--nocheck-testcases", "--max-save-datadir=1", "--max-save-core=1", "--suite-timeout=600"],
            *["--mysqld=--innodb-use-native-aio=0", *options, *tests],
        ]
        outcomes = {}
        with subprocess.Popen(command, cwd=root, stdout=subprocess.PIPE, text=True, errors="replace") as runner:
            for line in runner.stdout or []:
                print(line, end="", flush=True)
                if found := re.match(r"\[ *\d+%\] (\w+\.\S+) .*?\[ (\w+) \]", line):
                    outcomes[found[1]] = found[2]
        return outcomes


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--packages", type=Path, required=True)
    parser.add_argument("--oracle", type=Path, required=True)
    parser.add_argument("--report", type=Path, required=True, help="the file for the oracle's findings")
    parser.add_argument("--jobs", default="2")
    parser.add_argument("word", nargs="?", default="", help="run only the tests whose names match this")
    given = parser.parse_args()
    root, report = (given.packages / "usr/lib/mysql-test").resolve(), given.report.resolve()

    chosen, counts, disabled = [], Counter[str](), disabled_tests(root)
    for test in sorted(test for suite in SUITES for test in root.glob(f"suite/{suite}/t/*.test")):
        name, text = f"{test.parents[1].name}.{test.stem}", text_of(test, root)
        reason = next((why for why, pattern in REFUSED.items() if re.search(pattern, text, re.IGNORECASE)), None)
        if name in disabled:
            counts["disabled by MySQL"] += 1
        elif reason:
            counts[f"left out for {reason}"] += 1
        elif re.search(given.word, name):
            chosen.append(name)

    report.write_text("")
    jobs = f"--parallel={given.jobs}"
    preload = [f"--mysqld-env=LD_PRELOAD={given.oracle.resolve()}", f"--mysqld-env=SIXFOLD_ORACLE_REPORT={report}"]
    outcomes = run(root, chosen, [jobs, *preload])
    failed = [name for name, outcome in outcomes.items() if outcome == "fail"]
    on_stock = run(root, failed, [jobs]) if failed else {}
    blamed = [name for name in failed if on_stock.get(name) != "fail"]
    counts.update(
        outcome if outcome != "fail" else "fail on stock too"
        for name, outcome in outcomes.items()
        if name not in blamed
    )

    lines = report.read_text().splitlines()
    totals = [[int(word) for word in line.split()[1:]] for line in lines if line.startswith("total ")]
    counts["page writes that were equal"] = sum(total[0] for total in totals)
    counts["page writes that were images"] = sum(total[1] for total in totals)
    counts.update(line for line in lines if not line.startswith("total "))
    for what, count in sorted(counts.items()):
        print(f"{count:8} {what}")
    print("record types:", [kind for kind in range(128) if any(total[4] >> kind & 1 for total in totals)])
    missing = [name for name in chosen if name not in outcomes]
    if blamed or missing or not totals or any(line.startswith("wrong") for line in lines):
        sys.exit(f"failed only with the oracle: {blamed}; not run: {missing}; see {report}")


if __name__ == "__main__":
    main()
