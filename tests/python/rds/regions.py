"""The actions on global clusters, in two regions."""

from harness import ENGINE, Region, refused, until
from scenarios import ORDERS, ROWS


def global_clusters(east: Region, west: Region) -> None:
    name, arns = {"GlobalClusterIdentifier": "world"}, {}

    def promoted(region: Region, row: int) -> None:
        # Until then its endpoint leads to the old primary, whose last commits a failover may lose.
        region.wait_for_sql("orders", "select aurora_db_instance_identifier()", "east" if region is east else "west")
        query = f"insert into t values ({row}) on conflict do nothing"
        until(f"{region.name} writes", lambda: region.sql("orders", query) == "")

    def settled() -> bool:
        [described] = west.rds.describe_global_clusters(**name)["GlobalClusters"]
        states = [member["SynchronizationStatus"] for member in described["GlobalClusterMembers"]]
        return described["Status"] == "available" and states == ["connected"] * 2

    east.call("CreateGlobalCluster", **name, Engine=ENGINE, DeletionProtection=True)
    east.create_cluster("orders", **name)
    east.wait("db_cluster_available", **ORDERS)
    with refused("InvalidGlobalClusterStateFault", "not empty"):
        east.rds.delete_global_cluster(**name)
    east.add_instance("orders", "east-1")
    east.expect("orders", "create table t (n int primary key); insert into t values (1)", "")
    west.call("CreateDBCluster", **ORDERS, **name, Engine=ENGINE)
    west.add_instance("orders", "west-1")
    for region in [east, west]:
        arns[region] = region.cluster("orders")["DBClusterArn"]
    until("the secondary has the row", lambda: west.sql("orders", ROWS, "ReaderEndpoint") == "1")

    until("both are connected", settled)

    def protected(region: Region) -> bool:
        [described] = region.rds.describe_global_clusters(**name)["GlobalClusters"]
        return bool(described["DeletionProtection"])

    assert protected(west)
    for wanted in [False, True]:
        west.call("ModifyGlobalCluster", **name, DeletionProtection=wanted)
        assert protected(east) == protected(west) == wanted

    # A secondary that loses its control store is a secondary again, and still refuses writes.
    assert {"global": "world", "region": west.name, "volume": "orders", "primary": east.name} in west.lose_store()[
        "regions"
    ]
    replica = west.instance("west-1")["Endpoint"]["Address"]
    east.expect("orders", "select slot_name from pg_create_physical_replication_slot('feed')", "feed")
    east.expect("orders", "create table later as select 7 n", "")
    west.wait_for_sql("orders", "table later", "7", replica)
    west.wait_for_sql("orders", "delete from later", "read-only transaction", replica)
    west.call("ModifyDBCluster", **ORDERS, EnableGlobalWriteForwarding=True)
    until("it forwards", lambda: west.cluster("orders")["GlobalWriteForwardingStatus"] == "enabled")
    west.wait_for_sql("orders", "update later set n = 8 returning 'updated'", "updated", replica)
    east.expect("orders", "table later", "8")

    until("both are connected", settled)
    for cluster, count in [(arns[east], 1), ("absent", 0)]:
        found = east.rds.describe_global_clusters(Filters=[{"Name": "db-cluster-id", "Values": [cluster]}])
        assert len(found["GlobalClusters"]) == count, found
    east.call("SwitchoverGlobalCluster", **name, TargetDbClusterIdentifier=arns[west])
    events = east.call("DescribeEvents", SourceType="db-cluster", SourceIdentifier="orders")["Events"]
    assert any("slots will be lost: feed;" in event["Message"] for event in events), events
    promoted(west, 2)
    until("both are connected", settled)
    west.lose_store()
    promoted(west, 2)
    until("the old primary follows", lambda: east.sql("orders", ROWS, "ReaderEndpoint") == "1,2")
    until("both are connected", settled)
    east.call("FailoverGlobalCluster", **name, TargetDbClusterIdentifier=arns[east], AllowDataLoss=True)
    promoted(east, 3)
    until("the other follows", lambda: west.sql("orders", ROWS, "ReaderEndpoint") == "1,2,3")

    with refused("InvalidGlobalClusterStateFault", "not empty"):
        east.rds.delete_global_cluster(**name)
    east.call("RemoveFromGlobalCluster", **name, DbClusterIdentifier=arns[west].replace("orders", "Orders"))
    promoted(west, 4)
    east.call("RemoveFromGlobalCluster", **name, DbClusterIdentifier=arns[east])
    east.expect("orders", ROWS, "1,2,3")
    until(
        "it is empty",
        lambda: not east.call("DescribeGlobalClusters", **name)["GlobalClusters"][0]["GlobalClusterMembers"],
    )
    east.call("ModifyGlobalCluster", **name, DeletionProtection=False)
    east.call("DeleteGlobalCluster", **name)
