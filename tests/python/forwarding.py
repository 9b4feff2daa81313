"""psycopg against a replica that forwards writes. Usage: forwarding.py PORT"""

import sys

import psycopg


def main(port: int) -> None:
    to = f"host=127.0.0.1 port={port} dbname=postgres user=alice password=secret channel_binding=require"
    with psycopg.connect(to, autocommit=True, prepare_threshold=1) as connection:
        connection.prepared_max = 2

        def count() -> int:
            row = connection.execute("select count(*) from snakes where n >= %s", [0]).fetchone()
            assert row is not None
            return row[0]

        connection.execute("create table snakes (n int primary key)")
        # The driver prepares, evicts and prepares again statements on both servers.
        for n in range(12):
            connection.execute("insert into snakes values (%s)", [n])
            connection.execute(f"select {n % 3}")
            assert count() == n + 1

        with connection.transaction():
            connection.execute("insert into snakes values (%s)", [12])
            try:
                with connection.transaction():
                    connection.execute("insert into snakes values (%s)", [12])
            except psycopg.errors.UniqueViolation:
                assert count() == 13
            else:
                raise AssertionError("a duplicate key was accepted")

        with connection.pipeline():
            connection.cursor().executemany("insert into snakes values (%s)", [[n] for n in range(13, 1000)])
            assert count() == 1000

        with connection.cursor().copy("copy snakes from stdin") as copy:
            for n in range(1000, 2000):
                copy.write_row([n])
        with connection.transaction(), connection.cursor("named") as cursor:
            assert sum(1 for _ in cursor.execute("select n from snakes")) == 2000

        connection.execute("set sixfold.consistency = eventual")
        connection.read_only = True
        with connection.transaction():
            assert connection.execute("select pg_is_in_recovery()").fetchone() == (True,)


if __name__ == "__main__":
    main(int(sys.argv[1]))
