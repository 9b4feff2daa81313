"""A cluster of the engine aurora-mysql, with PyMySQL as the proof of each action, and what the console shows of it."""

import json
import urllib.request

import pymysql
from harness import PASSWORD, PATIENCE_SECONDS, Json, Region, refused, until
from scenarios import settings

ENGINE = "aurora-mysql"
SHOP = {"DBClusterIdentifier": "shop"}


def sql(region: Region, cluster: str, query: str, endpoint: str = "Endpoint", password: str = PASSWORD) -> str:
    """The first value of the result, or else the error."""
    described = region.cluster(cluster)
    login = {"host": described[endpoint], "port": described["Port"], "user": "boss", "password": password}
    try:
        with pymysql.connect(**login, database="shop", autocommit=True) as session, session.cursor() as cursor:
            cursor.execute(query)
            return str((cursor.fetchone() or [""])[0])
    except pymysql.Error as error:
        return f"error: {error}"


def wait_for(region: Region, cluster: str, query: str, wanted: str, **options: str) -> None:
    until(f"{query} on {cluster} gives {wanted!r}", lambda: sql(region, cluster, query, **options) == wanted)


def create_with_parameters(region: Region) -> None:
    [version] = region.call("DescribeDBEngineVersions", Engine=ENGINE, DefaultOnly=True)["DBEngineVersions"]
    group = {"DBClusterParameterGroupName": "small"}
    family = version["DBParameterGroupFamily"]
    region.call("CreateDBClusterParameterGroup", **group, DBParameterGroupFamily=family, Description="small")
    for name, value in [("sync_binlog", "0"), ("aurora_lab_mode", "1"), ("server_audit_logs_upload", "1")]:
        with refused("InvalidParameterValue", name):
            region.rds.modify_db_cluster_parameter_group(**group, Parameters=settings(**{name: value}))
    region.call("ModifyDBClusterParameterGroup", **group, Parameters=settings(max_connections="77"))

    region.create_cluster("shop", Engine=ENGINE, **group)
    region.wait("db_cluster_available", **SHOP)
    for name in ["shop-1", "shop-2"]:
        region.add_instance("shop", name, Engine=ENGINE)
    described = region.cluster("shop")
    assert (described["Engine"], described["EngineVersion"]) == (ENGINE, "10.11"), described
    wait_for(region, "shop", "select @@max_connections", "77")
    assert sql(region, "shop", "create table t (n int primary key) select 1 n") == ""
    assert "Access denied" in sql(region, "shop", "select 1", password="wrong")
    listed = region.call("DescribeDBClusterParameters", **group)["Parameters"]
    assert {one["ParameterName"]: one["DataType"] for one in listed}["autocommit"] == "boolean"
    wait_for(region, "shop", "select sum(n) + @@read_only from t", "2", endpoint="ReaderEndpoint")


def the_console_plots_commits_and_lag(region: Region) -> None:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def ask(path: str, body: Json | None = None, **headers: str) -> Json:
        request = urllib.request.Request(f"{region.url}/console/{path}", body and json.dumps(body).encode(), headers)
        with opener.open(request, timeout=PATIENCE_SECONDS) as response:
            return json.load(response)

    token = ask("session", {"id": region.key[0], "secret": region.key[1]})["token"]

    def is_plotted() -> bool:
        assert sql(region, "shop", "update t set n = -n") == sql(region, "shop", "update t set n = -n") == ""
        overview = ask("overview?cluster=shop", Authorization=f"Bearer {token}")
        assert overview["selected"] == "shop", overview
        samples = [one for one in overview["samples"] if one["commits"] and one["median_ms"] is not None]
        return bool(overview["storage"]) and any("shop-2" in one["lag_ms"] for one in samples)

    until("the console has commits, their latency and the replica's lag", is_plotted)


def fail_over_restore_and_delete(region: Region) -> None:
    region.call("FailoverDBCluster", **SHOP, TargetDBInstanceIdentifier="shop-2")
    until("the API shows the new writer", lambda: region.writer("shop") == "shop-2")
    region.wait("db_cluster_available", **SHOP)
    wait_for(region, "shop", "replace into t values (2)", "")

    name = {"DBClusterSnapshotIdentifier": "first"}
    region.call("CreateDBClusterSnapshot", **SHOP, **name)
    region.wait("db_cluster_snapshot_available", **name)
    wait_for(region, "shop", "replace into t values (4)", "")
    region.call("RestoreDBClusterFromSnapshot", DBClusterIdentifier="copy", SnapshotIdentifier="first", Engine=ENGINE)
    region.add_instance("copy", "copy-1", Engine=ENGINE)
    wait_for(region, "copy", "select sum(n) from t", "3")
    region.delete_cluster("copy")

    assert sql(region, "shop", "alter user boss account lock") == ""
    region.call("ModifyDBCluster", **SHOP, MasterUserPassword="another one", ApplyImmediately=True)
    wait_for(
        region, "shop", "select sum(n) + @@read_only from t", "8", endpoint="ReaderEndpoint", password="another one"
    )
    assert "Access denied" in sql(region, "shop", "select 1")
    region.delete_cluster("shop")


CASES = [create_with_parameters, the_console_plots_commits_and_lag, fail_over_restore_and_delete]
