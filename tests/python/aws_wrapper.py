"""Checks that AWS's Python wrapper recognises a cluster and follows a failover.

Usage: aws_wrapper.py PORT COMMAND...

The writer is the instance `2` at 127.0.0.2:PORT. COMMAND promotes the replica `3` at 127.0.0.3:PORT.
"""

import subprocess
import sys

import psycopg
from aws_advanced_python_wrapper import AwsWrapperConnection, release_resources
from aws_advanced_python_wrapper.errors import FailoverSuccessError


def instance(connection: AwsWrapperConnection) -> tuple[str, bool]:
    """The name of the connection's instance, and whether it is the writer."""
    with connection.cursor() as cursor:
        cursor.execute("select aurora_db_instance_identifier(), not pg_is_in_recovery()")
        name, is_writer = cursor.fetchone()
        return name, is_writer


def main(port: str, failover: list[str]) -> None:
    # No dialect is named, and the wrapper is not told of the replica.
    connection = AwsWrapperConnection.connect(
        psycopg.Connection.connect,
        host="127.0.0.2",
        port=port,
        user="postgres",
        dbname="postgres",
        plugins="failover",
        cluster_instance_host_pattern=f"127.0.0.?:{port}",
        failover_mode="strict_writer",
        failover_timeout_sec=180,
        autocommit=True,
    )
    assert instance(connection) == ("2", True)
    connection.cursor().execute("create table t as select 1 as n")
    subprocess.run(failover, check=True)
    try:
        instance(connection)
    except FailoverSuccessError:
        pass
    else:
        raise AssertionError("the wrapper reported no failover")
    assert instance(connection) == ("3", True)
    with connection.cursor() as cursor:
        cursor.execute("update t set n = n + 1 returning n")
        assert cursor.fetchone() == (2,)
    connection.close()


if __name__ == "__main__":
    try:
        main(sys.argv[1], sys.argv[2:])
    finally:
        release_resources()
