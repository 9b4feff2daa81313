"""The actions, with SQL against the returned endpoints as the proof of their effect."""

import json
import shutil
from datetime import UTC, datetime, timedelta
from pathlib import Path

from harness import ENGINE, PASSWORD, Region, refused, until
from protocol import MARKUP

ORDERS = {"DBClusterIdentifier": "orders"}
ROWS = "select string_agg(n::text, ',' order by n) from t"


def settings(**values: str) -> list[dict[str, str]]:
    return [{"ParameterName": n, "ParameterValue": v, "ApplyMethod": "immediate"} for n, v in values.items()]


def create_and_fail_over(region: Region) -> None:
    main = region.call("DescribeDBClusters", DBClusterIdentifier="main")["DBClusters"][0]
    region.expect("main", "select 1", "1", endpoint=main["Endpoint"])
    tags = [{"Key": "<b>", "Value": MARKUP}]
    region.create_cluster("orders", Tags=tags, DeletionProtection=True, CopyTagsToSnapshot=True)
    region.wait("db_cluster_available", **ORDERS)
    assert region.cluster("orders")["TagList"] == tags
    region.add_instance("orders", "orders-1")
    region.expect("orders", "create table t as select 1 n", "")
    assert "password authentication failed" in region.sql("orders", "select 1", password="wrong")
    region.add_instance("orders", "orders-2", AvailabilityZone="c", PromotionTier=3)
    assert (region.instance("orders-2")["AvailabilityZone"], region.writer("orders")) == ("c", "orders-1")
    until(
        "readers go to the replica", lambda: region.sql("orders", "select pg_is_in_recovery()", "ReaderEndpoint") == "t"
    )

    region.call("FailoverDBCluster", **ORDERS, TargetDBInstanceIdentifier="orders-2")
    address = region.instance("orders-2")["Endpoint"]["Address"]
    until("the replica writes", lambda: region.sql("orders", "select pg_is_in_recovery()", address) == "f")
    until("the API shows it", lambda: region.writer("orders") == "orders-2")
    region.wait("db_cluster_available", **ORDERS)
    until("the endpoint follows", lambda: region.sql("orders", "select pg_is_in_recovery()") == "f")
    region.expect("orders", "insert into t values (2)", "")


def snapshot_and_restore(region: Region) -> None:
    name = {"DBClusterSnapshotIdentifier": "first"}
    region.call("CreateDBClusterSnapshot", **ORDERS, **name)
    region.wait("db_cluster_snapshot_available", **name)
    with refused("DBClusterSnapshotAlreadyExistsFault"):
        region.rds.create_db_cluster_snapshot(**ORDERS, **name)
    [snapshot] = region.call("DescribeDBClusterSnapshots", **ORDERS, SnapshotType="manual")["DBClusterSnapshots"]
    assert snapshot["TagList"] == region.cluster("orders")["TagList"]
    region.call("DescribeDBClusterSnapshotAttributes", **name)
    region.expect("orders", "insert into t values (3)", "")
    arn = snapshot["DBClusterSnapshotArn"]
    region.call("RestoreDBClusterFromSnapshot", DBClusterIdentifier="copy", SnapshotIdentifier=arn, Engine=ENGINE)
    region.add_instance("copy", "copy-1")
    region.expect("copy", ROWS, "1,2")
    assert "authentication failed" in region.sql("copy", "select 1", password="wrong")
    with refused("InvalidDBClusterStateFault", "instances"):
        region.rds.delete_db_cluster(DBClusterIdentifier="copy", SkipFinalSnapshot=True)
    with refused("InvalidParameterCombination", "disable deletion protection"):
        region.rds.delete_db_cluster(**ORDERS, SkipFinalSnapshot=True)
    region.delete_cluster("copy")
    assert '"copy' not in region.sixfold("volume", "list", "--json")
    region.call("DeleteDBClusterSnapshot", **name)
    region.wait("db_cluster_snapshot_deleted", **name)


def restore_clone_and_backtrack(region: Region) -> None:
    moment = datetime.now(UTC)
    until("a second has passed", lambda: datetime.now(UTC) > moment + timedelta(seconds=1))
    region.expect("orders", "insert into t values (4)", "")
    source = {"SourceDBClusterIdentifier": "orders"}
    for time in [moment - timedelta(days=1), moment + timedelta(days=1)]:
        with refused("InvalidRestoreFault", "choose from"):
            region.rds.restore_db_cluster_to_point_in_time(DBClusterIdentifier="x", **source, RestoreToTime=time)
    for name, options, rows in [
        ("earlier", {"RestoreToTime": moment}, "1,2,3"),
        ("clone", {"RestoreType": "copy-on-write", "UseLatestRestorableTime": True}, "1,2,3,4"),
    ]:
        region.call("RestoreDBClusterToPointInTime", DBClusterIdentifier=name, **source, **options)
        region.add_instance(name, f"{name}-1")
        region.expect(name, ROWS, rows)
        region.expect(name, "insert into t values (9)", "")
        region.delete_cluster(name)
    region.expect("orders", ROWS, "1,2,3,4")

    later = datetime.now(UTC)
    until("it is restorable", lambda: region.cluster("orders")["LatestRestorableTime"] > later)
    for time, rows in [(moment, "1,2,3"), (later, "1,2,3,4")]:
        begun = region.call("BacktrackDBCluster", **ORDERS, BacktrackTo=time)
        region.wait("db_cluster_available", **ORDERS)
        ended = region.call("DescribeDBClusterBacktracks", **ORDERS, BacktrackIdentifier=begun["BacktrackIdentifier"])
        assert ended["DBClusterBacktracks"][0]["Status"] == "completed", ended
        region.expect("orders", ROWS, rows)


def parameter_groups(region: Region) -> None:
    def shows(name: str, value: str) -> None:
        until(f"{name} is {value}", lambda: region.sql("orders", f"show {name}") == value)

    engine = region.call("DescribeDBEngineVersions", Engine=ENGINE, DefaultOnly=True)["DBEngineVersions"][0]
    about = {"DBParameterGroupFamily": engine["DBParameterGroupFamily"], "Description": MARKUP}
    group, own = {"DBClusterParameterGroupName": "tuned"}, {"DBParameterGroupName": "tuned"}
    region.call("CreateDBClusterParameterGroup", **group, **about)
    for name, value in [("fsync", "off"), ("no_such_setting", "1"), ("work_mem", "lots")]:
        with refused("InvalidParameterValue", name):
            region.rds.modify_db_cluster_parameter_group(**group, Parameters=settings(**{name: value}))
    region.call("ModifyDBCluster", **ORDERS, **group)
    region.call(
        "ModifyDBClusterParameterGroup", **group, Parameters=settings(work_mem="9MB", max_files_per_process="900")
    )
    shows("work_mem", "9MB")
    assert len(region.call("DescribeDBClusterParameters", **group, Source="user")["Parameters"]) == 2
    assert (
        region.call("DescribeDBClusterParameterGroups", **group)["DBClusterParameterGroups"][0]["Description"] == MARKUP
    )
    with refused("InvalidDBParameterGroupState", "orders"):
        region.rds.delete_db_cluster_parameter_group(**group)

    name = region.writer("orders")
    writer = {"DBInstanceIdentifier": name}

    def reboot_when_pending() -> None:
        until(
            "a reboot is pending",
            lambda: region.instance(name)["DBParameterGroups"][0]["ParameterApplyStatus"] == "pending-reboot",
        )
        region.call("RebootDBInstance", **writer)
        region.wait("db_instance_available", **writer)

    reboot_when_pending()
    shows("max_files_per_process", "900")

    source = {"SourceDBClusterIdentifier": "orders", "RestoreType": "copy-on-write"}
    chosen = {"DBClusterParameterGroupName": f"default.{engine['DBParameterGroupFamily']}"}
    region.call("RestoreDBClusterToPointInTime", DBClusterIdentifier="plain", **source, **chosen)
    region.add_instance("plain", "plain-1")
    region.expect("plain", "show work_mem", "4MB")
    region.delete_cluster("plain")

    region.call("CreateDBParameterGroup", **own, **about)
    region.call("ModifyDBParameterGroup", **own, Parameters=settings(work_mem="11MB"))
    region.call("ModifyDBInstance", **writer, **own, PromotionTier=5, ApplyImmediately=True)
    shows("work_mem", "11MB")
    assert region.call("DescribeDBParameters", **own, Source="user")["Parameters"][0]["ParameterValue"] == "11MB"
    region.call("ResetDBParameterGroup", **own, ResetAllParameters=True)
    shows("work_mem", "9MB")
    region.call("ResetDBClusterParameterGroup", **group, Parameters=settings(work_mem="9MB"))
    reboot_when_pending()
    shows("work_mem", "4MB")

    default = f"default.{engine['DBParameterGroupFamily']}"
    region.call("ModifyDBInstance", **writer, DBParameterGroupName=default)
    region.call("ModifyDBCluster", **ORDERS, DBClusterParameterGroupName=default)
    region.call("DeleteDBParameterGroup", **own)
    region.call("DeleteDBClusterParameterGroup", **group)
    assert all(
        one["DBParameterGroupName"] != "tuned" for one in region.call("DescribeDBParameterGroups")["DBParameterGroups"]
    )


def endpoints_tags_and_lists(region: Region) -> None:
    name = {"DBClusterEndpointIdentifier": "reports"}
    endpoint = region.call("CreateDBClusterEndpoint", **ORDERS, **name, EndpointType="ANY", StaticMembers=["orders-1"])

    def leads_to(instance: str) -> None:
        wanted = "f" if region.writer("orders") == instance else "t"
        until(instance, lambda: region.sql("orders", "select pg_is_in_recovery()", endpoint["Endpoint"]) == wanted)

    leads_to("orders-1")
    region.call("ModifyDBClusterEndpoint", **name, ExcludedMembers=["orders-1"])
    leads_to("orders-2")
    listed = region.call("DescribeDBClusterEndpoints", **ORDERS)["DBClusterEndpoints"]
    assert [one["EndpointType"] for one in listed] == ["CUSTOM", "READER", "WRITER"]
    for arn in [endpoint["DBClusterEndpointArn"], region.instance("orders-1")["DBInstanceArn"]]:
        region.call("AddTagsToResource", ResourceName=arn, Tags=[{"Key": key, "Value": MARKUP} for key in "ab"])
        region.call("RemoveTagsFromResource", ResourceName=arn, TagKeys=["a"])
        assert region.call("ListTagsForResource", ResourceName=arn)["TagList"] == [{"Key": "b", "Value": MARKUP}]
    region.call("DeleteDBClusterEndpoint", **name)
    until("it is closed", lambda: "refused" in region.sql("orders", "select 1", endpoint["Endpoint"]))

    filters = [{"Name": "db-cluster-id", "Values": [region.cluster("orders")["DBClusterArn"]]}]
    assert len(region.call("DescribeDBInstances", Filters=filters)["DBInstances"]) == 2
    pages = region.rds.get_paginator("describe_db_instances").paginate(
        Filters=filters, PaginationConfig={"PageSize": 1}
    )
    assert [[one["DBInstanceIdentifier"] for one in page["DBInstances"]] for page in pages] == [
        ["orders-1"],
        ["orders-2"],
    ]
    with refused("InvalidParameterValue", "colour"):
        region.rds.describe_db_clusters(Filters=[{"Name": "colour", "Values": ["red"]}])
    events = region.call(
        "DescribeEvents", SourceType="db-cluster", SourceIdentifier="orders", EventCategories=["failover"]
    )
    assert "Started failover to DB instance orders-2" in [event["Message"] for event in events["Events"]], events


def password_stop_and_final_snapshot(region: Region) -> None:
    for old, new in [(PASSWORD, "another password"), ("another password", PASSWORD)]:
        region.call("ModifyDBCluster", **ORDERS, MasterUserPassword=new, DeletionProtection=False)
        region.wait("db_cluster_available", **ORDERS)
        region.expect("orders", "select 1", "1", password=new)
        assert "authentication failed" in region.sql("orders", "select 1", password=old)
    address = region.instance("orders-1")["Endpoint"]["Address"]
    region.call("StopDBCluster", **ORDERS)
    until("it has stopped", lambda: region.cluster("orders")["Status"] == "stopped")
    assert "refused" in region.sql("orders", "select 1", address)
    region.call("StartDBCluster", **ORDERS)
    region.wait("db_cluster_available", **ORDERS)
    region.expect("orders", "delete from t where n > 1", "")

    def moments() -> list[object]:
        names = json.loads(region.sixfold("backup", "status", "--volume", "orders", "--json"))["names"]
        return [period for name in names for period in name["periods"]]

    assert moments()
    region.delete_cluster("orders", FinalDBSnapshotIdentifier="last", DeleteAutomatedBackups=True)
    assert '"orders' not in region.sixfold("volume", "list", "--json")
    until("only the snapshots are left of the backup", lambda: not moments())
    restored = {"SnapshotIdentifier": "last", "Engine": ENGINE, "BackupRetentionPeriod": 12}
    region.call("RestoreDBClusterFromSnapshot", **ORDERS, **restored)
    assert region.cluster("orders")["BackupRetentionPeriod"] == 12
    region.add_instance("orders", "orders-1")
    region.expect("orders", ROWS, "1")


def interrupted_actions_finish(region: Region) -> None:
    def crash() -> None:
        for verb in ["kill", "start"]:
            for name in ["api", "control", "agent"]:
                region.sixfold("dev", verb, name)
        until("the API is back", region.is_up)

    def volumes() -> list[str]:
        return [volume["name"] for volume in json.loads(region.sixfold("volume", "list", "--json"))["volumes"]]

    source = {"SourceDBClusterIdentifier": "main", "UseLatestRestorableTime": True}
    region.expect("main", "create table t as select 1 n", "")
    for kind in ["full-copy", "copy-on-write"]:
        region.call("RestoreDBClusterToPointInTime", DBClusterIdentifier="copy", RestoreType=kind, **source)
        crash()
        region.add_instance("copy", "copy-1")
        region.expect("copy", ROWS, "1")
        region.call("DeleteDBInstance", DBInstanceIdentifier="copy-1")
        region.call("DeleteDBCluster", DBClusterIdentifier="copy", FinalDBSnapshotIdentifier=kind)
        crash()
        region.wait("db_cluster_deleted", DBClusterIdentifier="copy")
        region.wait("db_cluster_snapshot_available", DBClusterSnapshotIdentifier=kind)
        assert volumes() == ["main"], volumes()

    backup = json.loads(region.sixfold("backup", "status", "--json"))
    for volume in backup["volumes"]:
        if volume["name"] == "copy":
            shutil.rmtree(Path(backup["url"].removeprefix("file://"), "volumes", volume["id"], "pages"))
    region.call(
        "RestoreDBClusterFromSnapshot", DBClusterIdentifier="lost", SnapshotIdentifier="full-copy", Engine=ENGINE
    )
    until("it has failed", lambda: region.cluster("lost")["Status"] == "failed")
    assert "Restore failed" in region.cluster("lost")["StatusInfos"][0]["Message"]
    region.delete_cluster("lost")
    assert volumes() == ["main"], volumes()
