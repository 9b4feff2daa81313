"""Snapshots and restores through an installation's RDS API: installation.py URL KEY_ID SECRET STEP [ARGUMENT...]

tests/tests/e2e/secrets.rs sets up the installation and checks the restored data.
"""

import sys
import time
from collections.abc import Callable
from typing import Any
from urllib.parse import urlsplit

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

PATIENCE_SECONDS = 180
ENGINE = "aurora-postgresql"


def settle(read: Callable[[], str], passing: set[str]) -> str:
    """The first status that is not a passing one."""
    deadline = time.monotonic() + PATIENCE_SECONDS
    while (status := read()) in passing:
        assert time.monotonic() < deadline, f"still {status}"
        time.sleep(0.25)
    return status


class Api:
    def __init__(self, url: str, key_id: str, secret: str) -> None:
        assert urlsplit(url).hostname == "127.0.0.1", url
        self.rds: Any = boto3.client(
            "rds",
            endpoint_url=url,
            region_name="us-east-1",
            aws_access_key_id=key_id,
            aws_secret_access_key=secret,
            config=Config(proxies={}),
        )

    def events(self, name: str, kind: str) -> str:
        found = self.rds.describe_events(SourceIdentifier=name, SourceType=kind)["Events"]
        return "; ".join(event["Message"] for event in found)

    def snapshot(self, name: str) -> str:
        """Takes a snapshot of the cluster `main`. Returns the refusal, or its final status and its events."""
        try:
            self.rds.create_db_cluster_snapshot(DBClusterIdentifier="main", DBClusterSnapshotIdentifier=name)
        except ClientError as refusal:
            return str(refusal)

        def read() -> str:
            found = self.rds.describe_db_cluster_snapshots(DBClusterSnapshotIdentifier=name)["DBClusterSnapshots"]
            return str(found[0]["Status"])

        status = settle(read, {"creating"})
        return f"{status}: {settle(lambda: self.events(name, 'db-cluster-snapshot'), {''})}"

    def restore(self, snapshot: str, name: str) -> str:
        """Restores a snapshot as a cluster without instances. Returns its final status and its events."""
        self.rds.restore_db_cluster_from_snapshot(DBClusterIdentifier=name, SnapshotIdentifier=snapshot, Engine=ENGINE)

        def read() -> str:
            return str(self.rds.describe_db_clusters(DBClusterIdentifier=name)["DBClusters"][0]["Status"])

        return f"{settle(read, {'creating'})}: {self.events(name, 'db-cluster')}"


if __name__ == "__main__":
    api = Api(*sys.argv[1:4])
    print(api.snapshot(*sys.argv[5:]) if sys.argv[4] == "snapshot" else api.restore(*sys.argv[5:]))
