"""DB proxies and blue/green deployments."""

import json
import secrets
import urllib.request
from pathlib import Path

from harness import Json, Region, refused, until

NAME = {"DBProxyName": "front"}
READS = {**NAME, "DBProxyEndpointName": "reads"}
READ_ONLY = {"VpcSubnetIds": ["a"], "TargetRole": "READ_ONLY"}
AUTH = {"AuthScheme": "SECRETS", "IAMAuth": "DISABLED", "SecretArn": "arn:aws:secretsmanager:us-east-1:0:secret:x"}
PROXY = {"EngineFamily": "POSTGRESQL", "RoleArn": "arn:aws:iam::000000000000:role/x", "VpcSubnetIds": ["a", "b"]}


def a_proxy_pools_a_cluster_through_its_switchover(region: Region) -> None:
    region.call(
        "CreateDBClusterParameterGroup",
        DBClusterParameterGroupName="logical",
        DBParameterGroupFamily=region.rds.describe_db_engine_versions(Engine="aurora-postgresql", DefaultOnly=True)[
            "DBEngineVersions"
        ][0]["DBParameterGroupFamily"],
        Description="x",
    )
    setting = {"ParameterName": "rds.logical_replication", "ParameterValue": "1", "ApplyMethod": "pending-reboot"}
    region.call("ModifyDBClusterParameterGroup", DBClusterParameterGroupName="logical", Parameters=[setting])
    region.create_cluster("pooled", DBClusterParameterGroupName="logical")
    region.add_instance("pooled", "pooled-1")
    host = create_proxy(region)
    region.expect("pooled", "create table t(n serial primary key); insert into t default values", "", endpoint=host)
    read_only_endpoint_never_writes(region)
    settings = pooler(region)
    host = settings_outlast_other_front_ends(region)
    switch_over(region)
    assert pooler(region) == settings
    region.expect("pooled", "insert into t default values returning n", "2", endpoint=host)
    assert region.call("DescribeDBProxies", **NAME)["DBProxies"][0]["Endpoint"] == host

    region.call("DeleteDBProxyEndpoint", DBProxyEndpointName="reads")
    assert "replicas_only" not in pooler(region)
    region.call("DeregisterDBProxyTargets", **NAME, DBClusterIdentifiers=["pooled"])
    region.wait_for_sql("pooled", "select 1", "refused", endpoint=host)
    a_cluster_has_one_proxy(region)
    region.call("DeleteDBProxy", **NAME)
    with refused("DBProxyNotFoundFault"):
        region.rds.describe_db_proxies(**NAME)
    for name in ["pooled", "pooled-old1"]:
        region.delete_cluster(name)
    region.call("DeleteDBClusterParameterGroup", DBClusterParameterGroupName="logical")


def create_proxy(region: Region) -> str:
    with refused("InvalidParameterCombination", "MYSQL"):
        region.rds.create_db_proxy(**NAME, **{**PROXY, "EngineFamily": "MYSQL"})
    with refused("InvalidParameterCombination", "IAM"):
        region.rds.create_db_proxy(**NAME, **PROXY, Auth=[{**AUTH, "IAMAuth": "REQUIRED"}])
    created = region.call("CreateDBProxy", **NAME, **PROXY, Auth=[AUTH], Tags=[{"Key": "a", "Value": "<b>"}])["DBProxy"]
    assert created["Auth"] == [AUTH]
    assert region.rds.list_tags_for_resource(ResourceName=created["DBProxyArn"])["TagList"][0]["Value"] == "<b>"
    pool = {"MaxConnectionsPercent": 10, "ConnectionBorrowTimeout": 30}
    region.call("ModifyDBProxyTargetGroup", **NAME, TargetGroupName="default", ConnectionPoolConfig=pool)
    [group] = region.call("DescribeDBProxyTargetGroups", **NAME)["TargetGroups"]
    assert pool.items() <= group["ConnectionPoolConfig"].items()
    region.call("RegisterDBProxyTargets", **NAME, DBClusterIdentifiers=["pooled"])
    with refused("DBProxyTargetAlreadyRegisteredFault"):
        region.rds.register_db_proxy_targets(**NAME, DBClusterIdentifiers=["main"])

    def is_healthy() -> bool:
        targets = region.call("DescribeDBProxyTargets", **NAME)["Targets"]
        return any(target.get("TargetHealth") == {"State": "AVAILABLE"} for target in targets)

    until("the target is available", is_healthy)
    host: str = region.call("ModifyDBProxy", **NAME, RequireTLS=True)["DBProxy"]["Endpoint"]
    until("TLS is required", lambda: region.sql("pooled", "select 1", host, login="dbname=shop sslmode=disable") != "1")
    return host


def pooler(region: Region) -> Json:
    """The settings in the cluster's own record."""
    settings: Json = json.loads(region.sixfold("cluster", "show", "pooled", "--json"))["pooler"]
    return settings


def change_record(region: Region, change: Json) -> None:
    """Changes the cluster without regard to its proxy, as the front ends of release 0.4.0 do."""
    control = json.loads(Path(region.directory, "dev.json").read_text())["addresses"]["control"]
    body = json.dumps({"request": secrets.randbits(63), "changes": [change]}).encode()
    request = urllib.request.Request(f"http://{control}/clusters/pooled", body, {"Content-Type": "application/json"})
    urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request).close()


def set_borrow_timeout(region: Region, seconds: int) -> None:
    pool = {"ConnectionBorrowTimeout": seconds}
    region.call("ModifyDBProxyTargetGroup", **NAME, TargetGroupName="default", ConnectionPoolConfig=pool)
    assert pooler(region)["wait_seconds"] == seconds


def read_only_endpoint_never_writes(region: Region) -> None:
    def described() -> Json:
        return region.call("DescribeDBProxyEndpoints", **READS)["DBProxyEndpoints"][0]

    def try_to_write() -> None:
        region.sql("pooled", "insert into t default values", host, login="dbname=shop connect_timeout=5")
        region.expect("pooled", "select count(*) from t", "1")

    set_borrow_timeout(region, 3)
    host = region.call("CreateDBProxyEndpoint", **READS, **READ_ONLY)["DBProxyEndpoint"]["Endpoint"]
    try_to_write()
    region.add_instance("pooled", "pooled-2")
    region.wait_for_sql("pooled", "select current_user, pg_is_in_recovery()", "boss|t", described()["Endpoint"])
    region.call("DeleteDBInstance", DBInstanceIdentifier="pooled-2")
    region.wait("db_instance_deleted", DBInstanceIdentifier="pooled-2")
    try_to_write()
    set_borrow_timeout(region, 0)

    with refused("InvalidParameterCombination", "READ_ONLY"):
        region.rds.modify_db_cluster(DBClusterIdentifier="pooled", EnableLocalWriteForwarding=True)
    change_record(region, {"write_forwarding": {"local": True, "global": False}})
    assert (described()["Status"], described().get("Endpoint")) == ("incompatible-network", None)
    with refused("InvalidParameterCombination", "write forwarding"):
        region.rds.create_db_proxy_endpoint(**NAME, DBProxyEndpointName="more", **READ_ONLY)
    region.call("ModifyDBCluster", DBClusterIdentifier="pooled", EnableLocalWriteForwarding=False)
    assert (described()["Status"], described()["Endpoint"]) == ("available", host)


def settings_outlast_other_front_ends(region: Region) -> str:
    """Returns the proxy's address afterwards."""
    settings = pooler(region)
    assert settings["requires_tls"] and settings["replicas_only"], settings
    for stored in [{**settings, "replicas_only": False}, {}]:
        change_record(region, {"annotate": {"sixfold.pooler": json.dumps(stored)}})
        until("the pooler has its proxy's settings again", lambda: pooler(region) == settings)

    # A request that is cut short has changed only the cluster.
    change_record(region, {"annotate": {"sixfold.pooler": json.dumps({**settings, "idle_client_seconds": 77})}})
    assert region.call("DescribeDBProxies")["DBProxies"][0]["IdleClientTimeout"] == 77
    region.call("ModifyDBProxy", **NAME, IdleClientTimeout=settings["idle_client_seconds"])

    # Without the API server, nothing corrects the commands afterwards.
    region.sixfold("dev", "kill", "api")
    region.sixfold("cluster", "modify", "pooled", "--pooler", "off")
    region.sixfold("cluster", "modify", "pooled", "--pooler", "on", "--pooler-connections", "7")
    assert pooler(region) == {**settings, "connections": 7}
    region.sixfold("cluster", "modify", "pooled", "--pooler-connections", "0")
    assert pooler(region) == settings
    region.sixfold("dev", "start", "api")
    until("the API answers", region.is_up)
    host: str = region.call("DescribeDBProxies", **NAME)["DBProxies"][0]["Endpoint"]
    region.expect("pooled", "select 1", "1", endpoint=host)
    assert region.sql("pooled", "select 1", host, login="dbname=shop sslmode=disable") != "1"
    return host


def a_cluster_has_one_proxy(region: Region) -> None:
    other = {"DBProxyName": "other"}
    region.call("CreateDBProxy", **other, **PROXY)
    region.call("RegisterDBProxyTargets", **other, DBClusterIdentifiers=["pooled"])
    region.sixfold("cluster", "modify", "pooled", "--pooler", "off")
    region.call("CreateDBProxyEndpoint", **READS, **READ_ONLY)
    region.call("RegisterDBProxyTargets", **NAME, DBClusterIdentifiers=["pooled"])
    assert region.call("DescribeDBProxyTargets", **other)["Targets"] == []
    region.call("DeleteDBProxy", **other)
    assert pooler(region)["replicas_only"]
    region.sixfold("cluster", "modify", "pooled", "--pooler", "off")
    region.call("DeregisterDBProxyTargets", **NAME, DBClusterIdentifiers=["pooled"])


def switch_over(region: Region) -> None:
    source = region.cluster("pooled")["DBClusterArn"]
    created = region.call("CreateBlueGreenDeployment", BlueGreenDeploymentName="next", Source=source)
    name = {"BlueGreenDeploymentIdentifier": created["BlueGreenDeployment"]["BlueGreenDeploymentIdentifier"]}

    def described() -> Json:
        only = [{"Name": "blue-green-deployment-name", "Values": ["next"]}]
        return region.call("DescribeBlueGreenDeployments", Filters=only)["BlueGreenDeployments"][0]

    with refused("InvalidBlueGreenDeploymentStateFault", "PROVISIONING"):
        region.rds.switchover_blue_green_deployment(**name)
    until("green is available", lambda: described()["Status"] == "AVAILABLE")
    assert [pair["TargetMember"].rpartition(":")[2] for pair in described()["SwitchoverDetails"]] == [
        "pooled-green",
        "pooled-1-green",
    ]
    region.expect("pooled-green", "select count(*) from t", "1")
    region.call("SwitchoverBlueGreenDeployment", **name)
    until("the switchover is complete", lambda: described()["Status"] == "SWITCHOVER_COMPLETED")
    assert (described()["Source"], described()["Target"]) == (f"{source}-old1", source)
    with refused("InvalidBlueGreenDeploymentStateFault", "DeleteTarget"):
        region.rds.delete_blue_green_deployment(**name, DeleteTarget=True)
    region.call("DeleteBlueGreenDeployment", **name)
    with refused("BlueGreenDeploymentNotFoundFault"):
        region.rds.describe_blue_green_deployments(**name)
