"""A request has the same outcome through the API and through the command line."""

import json
import os
import signal
from datetime import UTC, datetime

from harness import ENGINE, Json, Region, refused, until
from scenarios import ORDERS, ROWS, settings


def command(region: Region, *arguments: str) -> Json:
    return json.loads(region.sixfold(*arguments, "--json"))


def snapshots_are_one_list(region: Region) -> None:
    """Needs the cluster `orders` with two rows, and leaves no snapshot."""
    volume = ("--volume", "orders")

    def listed() -> Json:
        """The snapshots' positions by name, once both lists are seen to agree."""
        lsns = {one["name"]: one["lsn"] for one in command(region, "snapshot", "list", *volume)["snapshots"]}
        described = region.call("DescribeDBClusterSnapshots", **ORDERS, SnapshotType="manual")["DBClusterSnapshots"]
        statuses = {one["DBClusterSnapshotIdentifier"]: one["Status"] for one in described}
        identifiers = [name if name == "by-api" else f"orders.{name}" for name in lsns]
        assert statuses == dict.fromkeys(identifiers, "available"), (statuses, lsns)
        return lsns

    region.call("CreateDBClusterSnapshot", **ORDERS, DBClusterSnapshotIdentifier="by-api")
    region.wait("db_cluster_snapshot_available", DBClusterSnapshotIdentifier="by-api")
    region.sixfold("snapshot", "create", "by-command", *volume)
    arn = region.cluster("orders")["DBClusterArn"].replace(":cluster:orders", ":cluster-snapshot:by-command")
    region.call("ListTagsForResource", ResourceName=arn)
    with refused("DBClusterSnapshotAlreadyExistsFault"):
        region.rds.create_db_cluster_snapshot(**ORDERS, DBClusterSnapshotIdentifier="by-command")
    assert "already exists" in region.complaint("snapshot", "create", "by-api", *volume)
    lsns = listed()
    assert set(lsns) == {"by-api", "by-command"}, lsns

    region.expect("orders", "insert into t values (3)", "")
    restored = command(region, "restore", "--snapshot", "by-api", "--name", "spare", *volume)["restored"]
    assert restored["lsn"] == lsns["by-api"], restored
    region.sixfold("volume", "delete", "spare", "--force")
    restored = command(region, "restore", "--snapshot", "orders.by-command", "--name", "extra")["restored"]
    assert restored["lsn"] == lsns["by-command"], restored
    region.sixfold("volume", "delete", "extra", "--force")
    region.call(
        "RestoreDBClusterFromSnapshot", DBClusterIdentifier="twin", SnapshotIdentifier="by-command", Engine=ENGINE
    )
    region.add_instance("twin", "twin-1")
    region.expect("twin", ROWS, "1,2")
    region.delete_cluster("twin")
    region.expect("orders", "delete from t where n = 3", "")

    region.sixfold("snapshot", "delete", "by-api", *volume)
    assert set(listed()) == {"by-command"}
    with refused("DBClusterSnapshotNotFoundFault"):
        region.rds.delete_db_cluster_snapshot(DBClusterSnapshotIdentifier="by-command")
    region.call("DeleteDBClusterSnapshot", DBClusterSnapshotIdentifier="orders.by-command")
    region.wait("db_cluster_snapshot_deleted", DBClusterSnapshotIdentifier="orders.by-command")
    assert not listed()


def groups_leave_other_parameters(region: Region) -> None:
    """Uses a cluster without instances, whose record shows each change at once."""
    cluster, group = {"DBClusterIdentifier": "mixed"}, {"DBClusterParameterGroupName": "mixed"}

    def parameters() -> Json:
        return command(region, "cluster", "show", "mixed")["parameters"]

    version = region.call("DescribeDBEngineVersions", Engine=ENGINE, DefaultOnly=True)["DBEngineVersions"][0]
    family = version["DBParameterGroupFamily"]
    region.call("CreateDBClusterParameterGroup", **group, DBParameterGroupFamily=family, Description="mixed")
    region.create_cluster("mixed", DeletionProtection=True, BackupRetentionPeriod=30)
    region.wait("db_cluster_available", **cluster)
    assert command(region, "backup", "retention", "--volume", "mixed")["retention"]["seconds"] == 30 * 24 * 3600
    region.sixfold("cluster", "modify", "mixed", "--backup-retention", "2d")
    assert region.cluster("mixed")["BackupRetentionPeriod"] == 2
    region.sixfold("cluster", "modify", "mixed", "--set", "work_mem=10MB", "--no-wait")
    region.call("ModifyDBCluster", **cluster, **group)
    region.call("ModifyDBClusterParameterGroup", **group, Parameters=settings(temp_buffers="9MB"))
    until("the group's value is there", lambda: "temp_buffers" in parameters())
    assert parameters() == {"work_mem": "10MB", "temp_buffers": "9MB"}, parameters()
    with refused("InvalidParameterCombination", "mixed --no-deletion-protection"):
        region.rds.delete_db_cluster(**cluster, SkipFinalSnapshot=True)
    assert "mixed --no-deletion-protection" in region.complaint("cluster", "delete", "mixed", "--yes")
    region.call("ModifyDBCluster", **cluster, DBClusterParameterGroupName=f"default.{family}", DeletionProtection=False)
    assert parameters() == {"work_mem": "10MB"}, parameters()
    region.call("DeleteDBClusterParameterGroup", **group)
    region.delete_cluster("mixed")


def failover_names_the_clusters(region: Region) -> None:
    _, _, choices = region.complaint("failover", "--volume", "absent").partition("choose a cluster with --volume")
    assert "orders" in choices, choices


def rewind_without_a_writer(region: Region) -> None:
    """It fails if the writer does not come back, which takes three minutes. It succeeds if none is to run."""
    moments = {}
    for name in ["by-api", "by-command"]:
        region.create_cluster(name)
        region.add_instance(name, f"{name}-1")
        region.expect(name, "create table t as select 1 n", "")
        until("there is a backup", lambda name=name: "LatestRestorableTime" in region.cluster(name))
        moments[name] = datetime.now(UTC)
        until("it is restorable", lambda name=name: region.cluster(name)["LatestRestorableTime"] > moments[name])
        region.expect(name, "insert into t values (2)", "")

    def backtrack() -> str:
        begun = region.call("BacktrackDBCluster", DBClusterIdentifier="by-api", BacktrackTo=moments["by-api"])
        return begun["BacktrackIdentifier"]

    def outcome(identifier: str) -> str:
        def status() -> str:
            found = region.call(
                "DescribeDBClusterBacktracks", DBClusterIdentifier="by-api", BacktrackIdentifier=identifier
            )
            return found["DBClusterBacktracks"][0]["Status"]

        until("the backtrack has ended", lambda: status() != "applying")
        return status()

    def rewind() -> str:
        return region.complaint("volume", "rewind", "by-command", "--to-time", moments["by-command"].isoformat())

    frozen = [one["pid"] for one in command(region, "status")["processes"] if one["name"] == "agent"]
    frozen += [command(region, "status", "--volume", name)["instances"][0]["daemon_pid"] for name in moments]
    # The API accepts the request only while the cluster is available.
    begun = backtrack()
    try:
        for pid in frozen:
            os.kill(pid, signal.SIGSTOP)
        assert "was rewound, but its writer is not ready" in rewind()
        assert outcome(begun) == "failed"
    finally:
        for pid in frozen:
            os.kill(pid, signal.SIGCONT)
    source = {"SourceType": "db-cluster", "SourceIdentifier": "by-api"}
    until("an event says why", lambda: "but its writer is not ready" in str(region.call("DescribeEvents", **source)))

    for name in moments:
        until("it has the earlier rows", lambda name=name: region.sql(name, ROWS) == "1")
        region.call("DeleteDBInstance", DBInstanceIdentifier=f"{name}-1")
        region.wait("db_instance_deleted", DBInstanceIdentifier=f"{name}-1")
        region.wait("db_cluster_available", DBClusterIdentifier=name)
    assert outcome(backtrack()) == "completed"
    assert not rewind()
