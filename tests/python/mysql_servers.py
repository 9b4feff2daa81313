"""A local cluster that runs MySQL, beside a stock server of the same installation."""

import contextlib
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pymysql

from mariadb_suite import running

# Those of Sixfold's fixed settings and defaults that a test can observe.
LIKE_OURS = [
    "character_set_server=utf8mb4",
    "log_bin_trust_function_creators=1",
    "disabled_storage_engines=MyISAM,MRG_MYISAM,CSV,ARCHIVE,FEDERATED",
    "innodb_doublewrite=OFF",
    "loose_innodb_native_foreign_keys=ON",
    "innodb_io_capacity=200",
    "innodb_io_capacity_max=20000",
    "innodb_use_native_aio=0",
    "innodb_flush_method=fsync",
    "secure_file_priv=NULL",
    "mysqlx=0",
]


@dataclass
class Servers:
    sixfold: Path
    scratch: Path
    our_port: int
    stock_port: int

    def command(self, *words: str) -> None:
        subprocess.run([self.sixfold, *words, f"--dir={self.scratch}/cluster"], check=True)


def wait_until_writable(port: int) -> None:
    deadline = time.monotonic() + 120
    while time.monotonic() < deadline:
        with contextlib.suppress(pymysql.Error), pymysql.connect(host="127.0.0.1", port=port, user="root") as session:
            session.cursor().execute("CREATE DATABASE IF NOT EXISTS test")
            return
        time.sleep(0.2)
    sys.exit(f"no server on port {port} takes writes")


@contextlib.contextmanager
def side_by_side(
    sixfold: Path, server: Path, port: int, settings: list[str], options: list[str], environment: dict[str, str]
) -> Iterator[Servers]:
    """Both get the settings. The options and the environment are for `sixfold dev up`."""
    server = server.resolve()
    version = subprocess.check_output([server, "--no-defaults", "--version"], text=True)
    series = re.findall(r" Ver (\d+\.\d+)", version)[0]
    environment = {**environment, f"SIXFOLD_MYSQLD_{series.replace('.', '_')}": str(server)}
    with tempfile.TemporaryDirectory(prefix="sixfold-mysql-") as name:
        os.chmod(name, 0o755)
        stock = [server, "--no-defaults", "--user=root", f"--basedir={server.parents[1]}", f"--datadir={name}/stock"]
        stock += [f"--{setting}" for setting in [*LIKE_OURS, *settings]]
        subprocess.run([*stock, "--initialize-insecure"], capture_output=True, check=True)
        stock += ["--log-error=log", "--socket=s", "--bind-address=127.0.0.1", f"--port={port + 2}"]
        up = [sixfold, "dev", "up", "--engine=mysql", f"--engine-version={series}", "--backup=off", f"--port={port}"]
        up += ["--api=off", f"--dir={name}/cluster", *options, *(f"--set={setting}" for setting in settings)]
        with running(stock, {}), running(up, environment) as cluster:
            if not cluster.stdout or not cluster.stdout.readline().startswith(b"ready: "):
                sys.exit("the cluster did not start")
            wait_until_writable(port)
            wait_until_writable(port + 2)
            try:
                yield Servers(sixfold, Path(name), port, port + 2)
            except pymysql.Error:
                print(Path(name, "cluster/log/writer.log").read_text(errors="replace")[-12000:])
                raise
