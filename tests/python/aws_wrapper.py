"""Checks that AWS's Python wrapper recognises a cluster and follows a failover.

Usage: aws_wrapper.py postgresql|mysql PORT COMMAND...

The writer is the instance `2` at 127.0.0.2:PORT. COMMAND promotes the replica `3` at 127.0.0.3:PORT.
"""

import subprocess
import sys

import mysql.connector
import psycopg
from aws_advanced_python_wrapper import AwsWrapperConnection, release_resources
from aws_advanced_python_wrapper.errors import FailoverSuccessError

# Each engine's driver, its login, and the question of `instance`.
ENGINES = {
    "postgresql": (
        psycopg.Connection.connect,
        {"user": "postgres", "dbname": "postgres"},
        "select aurora_db_instance_identifier(), not pg_is_in_recovery()",
    ),
    "mysql": (
        mysql.connector.Connect,
        {"user": "root", "database": "mysql", "collation": "utf8mb4_general_ci"},
        "select @@aurora_server_id, not @@innodb_read_only",
    ),
}


def instance(connection: AwsWrapperConnection, question: str) -> tuple[str, bool]:
    """The name of the connection's instance, and whether it is the writer."""
    with connection.cursor() as cursor:
        cursor.execute(question)
        name, is_writer = cursor.fetchone()
        return name, is_writer


def main(engine: str, port: str, failover: list[str]) -> None:
    driver, login, question = ENGINES[engine]
    # No dialect is named, and the wrapper is not told of the replica.
    connection = AwsWrapperConnection.connect(
        driver,
        host="127.0.0.2",
        port=port,
        **login,
        plugins="failover",
        cluster_instance_host_pattern=f"127.0.0.?:{port}",
        failover_mode="strict_writer",
        failover_timeout_sec=180,
        autocommit=True,
    )
    assert instance(connection, question) == ("2", True)
    connection.cursor().execute("create table t as select 1 as n")
    subprocess.run(failover, check=True)
    try:
        instance(connection, question)
    except FailoverSuccessError:
        pass
    else:
        raise AssertionError("the wrapper reported no failover")
    assert instance(connection, question) == ("3", True)
    with connection.cursor() as cursor:
        cursor.execute("update t set n = n + 1")
        cursor.execute("select n from t")
        assert cursor.fetchone() == (2,)
    connection.close()


if __name__ == "__main__":
    try:
        main(sys.argv[1], sys.argv[2], sys.argv[3:])
    finally:
        release_resources()
