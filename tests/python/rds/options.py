"""A cluster's options: engine versions, auto-pause and write forwarding."""

import json
from datetime import UTC, datetime

from harness import ENGINE, Region, refused, until
from scenarios import ORDERS, ROWS, settings


def engine_versions(region: Region) -> None:
    listed = region.call("DescribeDBEngineVersions", Engine=ENGINE)["DBEngineVersions"]
    assert {"17", "18"} <= {one["EngineVersion"] for one in listed}, listed
    for version, other in [("17", "18"), ("18", "17")]:
        name = f"v{version}"
        group = {"DBClusterParameterGroupName": name}
        region.call("CreateDBClusterParameterGroup", **group, DBParameterGroupFamily=ENGINE + version, Description=name)
        # PostgreSQL 15 does not have this parameter.
        region.call("ModifyDBClusterParameterGroup", **group, Parameters=settings(transaction_timeout="1h"))
        with refused("InvalidParameterCombination", ENGINE + other):
            region.rds.create_db_cluster(DBClusterIdentifier=name, Engine=ENGINE, EngineVersion=other, **group)
        region.create_cluster(name, EngineVersion=version, **group)
        region.add_instance(name, f"{name}-1")
        query = "select split_part(aurora_version(), '.', 1), current_setting('transaction_timeout')"
        region.expect(name, query, f"{version}|1h")
        with refused("InvalidParameterCombination", "EngineVersion"):
            region.rds.modify_db_cluster(DBClusterIdentifier=name, EngineVersion=other)
        region.delete_cluster(name)


def write_forwarding(region: Region) -> None:
    def switch(is_on: bool) -> None:
        region.call("ModifyDBCluster", **ORDERS, EnableLocalWriteForwarding=is_on)
        wanted = "enabled" if is_on else "disabled"
        until(f"it is {wanted}", lambda: region.cluster("orders")["LocalWriteForwardingStatus"] == wanted)
        region.wait("db_instance_available", DBInstanceIdentifier="orders-2")

    region.create_cluster("orders", EnableLocalWriteForwarding=True)
    for name in ["orders-1", "orders-2"]:
        region.add_instance("orders", name)
    replica = region.instance("orders-2")["Endpoint"]["Address"]
    started = region.sql("orders", "select pg_postmaster_start_time()")
    region.expect("orders", "create table t as select 1 n", "", endpoint=replica)
    switch(False)
    assert "read-only transaction" in region.sql("orders", "insert into t values (9)", replica)
    switch(True)
    region.wait_for_sql("orders", "select pg_is_in_recovery()::text", "true", "ReaderEndpoint")
    region.expect("orders", "insert into t values (2)", "", endpoint="ReaderEndpoint")
    region.expect("orders", ROWS, "1,2")
    region.expect("orders", "select pg_postmaster_start_time()", started)


def auto_pause(region: Region) -> None:
    def pauses() -> None:
        until(
            "it pauses", lambda: json.loads(region.sixfold("cluster", "show", "orders", "--json"))["state"] == "paused"
        )

    scaling = {"MinCapacity": 0, "MaxCapacity": 4, "SecondsUntilAutoPause": 3}
    region.call("ModifyDBCluster", **ORDERS, ServerlessV2ScalingConfiguration=scaling)
    pauses()
    described = region.cluster("orders")
    assert (described["Status"], described["ServerlessV2ScalingConfiguration"]) == ("available", scaling)
    assert "refused" in region.sql("orders", "select 1", region.instance("orders-1")["Endpoint"]["Address"])
    assert "belongs to a cluster" in region.complaint("volume", "delete", "orders")
    region.wait_for_sql("orders", ROWS, "1,2")

    pauses()
    region.call("FailoverDBCluster", **ORDERS, TargetDBInstanceIdentifier="orders-2")
    region.wait_for_sql("orders", "select aurora_db_instance_identifier()", "orders-2")
    region.call("ModifyDBCluster", **ORDERS, ServerlessV2ScalingConfiguration={"MinCapacity": 1, "MaxCapacity": 4})
    region.wait("db_instance_available", DBInstanceIdentifier="orders-1")
    assert "SecondsUntilAutoPause" not in region.cluster("orders")["ServerlessV2ScalingConfiguration"]


def swap_names(region: Region) -> None:
    """Needs the cluster `orders` with two rows."""

    def rename(name: str, to: str) -> None:
        region.call("ModifyDBCluster", DBClusterIdentifier=name, NewDBClusterIdentifier=to, ApplyImmediately=True)
        until("it has the name", lambda: not region.complaint("cluster", "show", to))
        region.wait("db_cluster_available", DBClusterIdentifier=to)

    scaling = {"MinCapacity": 0, "MaxCapacity": 1, "SecondsUntilAutoPause": 3}
    region.create_cluster("green", ServerlessV2ScalingConfiguration=scaling)
    region.add_instance("green", "green-1")
    # Work that an inactive copy would hold.
    feed = "create subscription feed connection 'host=/nonexistent' publication p with (connect = false)"
    region.expect("green", f"{feed}; alter subscription feed enable; create table t as select 7 n", "")
    until("it pauses", lambda: "paused" in region.sixfold("cluster", "show", "green").splitlines()[0])
    for verb in ["kill", "start"]:
        region.sixfold("dev", verb, "control")
    until("the API is back", region.is_up)
    moment = datetime.now(UTC)
    rename("orders", "blue")
    rename("green", "orders")
    region.expect("orders", f"{ROWS}; select sixfold_activation()", "7\nactive")
    assert "what is now blue" in region.complaint("volume", "rewind", "orders", "--to-time", moment.isoformat())
    region.call("BacktrackDBCluster", **ORDERS, BacktrackTo=moment)
    region.wait("db_cluster_available", **ORDERS)
    region.expect("orders", ROWS, "7")
    region.expect("blue", ROWS, "1,2")
