"""What scripts written for Aurora rely on: its parameters and roles, classes, subnet groups, renames and upgrades."""

import re

from harness import ENGINE, Region, refused, until
from scenarios import ROWS, settings

PLAIN = "dbname=shop sslmode=disable"
GROUP = {"DBClusterParameterGroupName": "strict"}
SUBNETS = {"DBSubnetGroupName": "only-b"}
FAMILY = {"DBParameterGroupFamily": f"{ENGINE}15"}
STORE, FIRST = {"DBClusterIdentifier": "store"}, {"DBInstanceIdentifier": "store-1"}


def wait_for_reboot_need(region: Region) -> None:
    def is_pending() -> bool:
        return region.instance("store-1")["DBParameterGroups"][0]["ParameterApplyStatus"] == "pending-reboot"

    until("a reboot is pending", is_pending)


def parameters_and_subnets_take_effect(region: Region) -> None:
    about = {**SUBNETS, "DBSubnetGroupDescription": "one zone"}
    with refused("InvalidSubnet", "subnet-a"):
        region.rds.create_db_subnet_group(**about, SubnetIds=["subnet-z"])
    region.call("CreateDBSubnetGroup", **about, SubnetIds=["subnet-b"])
    region.call("CreateDBClusterParameterGroup", **GROUP, **FAMILY, Description="strict")
    for name, value in [("rds.log_retention_period", "1440"), ("rds.force_ssl", "2"), ("work_mem", "{Memory/2}")]:
        with refused("InvalidParameterValue", name):
            region.rds.modify_db_cluster_parameter_group(**GROUP, Parameters=settings(**{name: value}))
    with refused("InvalidParameterValue", "admits no client"):
        region.rds.modify_db_cluster_parameter_group(**GROUP, Parameters=settings(ssl="off", **{"rds.force_ssl": "1"}))
    values = {"rds.logical_replication": "1", "max_connections": "LEAST({DBInstanceClassMemory/19062784},5000)"}
    region.call("ModifyDBClusterParameterGroup", **GROUP, Parameters=settings(**values))
    region.create_cluster("store", EngineVersion="15.4", **GROUP, **SUBNETS)
    region.add_instance("store", "store-1", DBInstanceClass="db.t4g.micro")
    described = region.instance("store-1")
    assert (described["AvailabilityZone"], described["EngineVersion"]) == ("b", "15.4"), described
    region.expect("store", "show wal_level; show max_connections; show shared_buffers", "logical\n56\n512MB")
    region.expect("store", "create role app; grant rds_superuser, rds_replication to app", "")
    region.expect("store", "create table t as select 1 n; set role app; table t", "1", login=PLAIN)

    later = {"ParameterName": "work_mem", "ParameterValue": "7MB", "ApplyMethod": "pending-reboot"}
    region.call("ModifyDBClusterParameterGroup", **GROUP, Parameters=[later, *settings(**{"rds.force_ssl": "1"})])
    until("plaintext is refused", lambda: "no encryption" in region.sql("store", "select 1", login=PLAIN))
    wait_for_reboot_need(region)
    region.expect("store", "show work_mem", "4MB")
    region.call("RebootDBInstance", **FIRST)
    region.wait("db_instance_available", **FIRST)
    region.expect("store", "show work_mem", "7MB")
    assert "no encryption" in region.sql("store", "select 1", described["Endpoint"]["Address"], login=PLAIN)


def an_owner_with_rds_replication_replicates(region: Region) -> None:
    def replicate(query: str) -> str:
        return region.sql("store", query, password="cdc", login="user=cdc dbname=shop replication=database")

    region.expect("store", "create user cdc password 'cdc'; alter database shop owner to cdc", "")
    assert "FATAL" in replicate("IDENTIFY_SYSTEM")
    region.expect("store", "grant rds_replication to cdc", "")
    assert replicate("CREATE_REPLICATION_SLOT s TEMPORARY LOGICAL pgoutput").startswith("s|")
    assert replicate("select has_schema_privilege('public', 'create')") == "t"


def a_new_class_and_its_formulas_wait_for_a_reboot(region: Region) -> None:
    sized = "show shared_buffers; show maintenance_work_mem"
    formula = settings(maintenance_work_mem="{DBInstanceClassMemory/1048576}")
    region.call("ModifyDBClusterParameterGroup", **GROUP, Parameters=formula)
    region.wait_for_sql("store", sized, "512MB\n1MB")
    region.call("ModifyDBInstance", **FIRST, DBInstanceClass="db.t4g.small")
    wait_for_reboot_need(region)
    region.expect("store", sized, "512MB\n1MB")
    region.call("ModifyDBInstance", **FIRST, DBInstanceClass="db.t4g.small", ApplyImmediately=True)
    region.wait("db_instance_available", **FIRST)
    region.expect("store", sized, "1GB\n2MB")


def rename(region: Region) -> None:
    region.wait("db_cluster_available", **STORE)
    region.call("CreateDBClusterSnapshot", **STORE, DBClusterSnapshotIdentifier="older")
    region.wait("db_cluster_snapshot_available", DBClusterSnapshotIdentifier="older")
    with refused("DBClusterAlreadyExistsFault"):
        region.rds.modify_db_cluster(**STORE, NewDBClusterIdentifier="main", ApplyImmediately=True)
    region.call("ModifyDBCluster", **STORE, NewDBClusterIdentifier="market", ApplyImmediately=True)
    until("it has the name", lambda: not region.complaint("cluster", "show", "market"))
    region.wait("db_cluster_available", DBClusterIdentifier="market")
    region.call("ModifyDBInstance", **FIRST, NewDBInstanceIdentifier="market-1", ApplyImmediately=True)
    region.wait("db_instance_available", DBInstanceIdentifier="market-1")
    region.expect("market", f"insert into t values (2); {ROWS}; select sixfold_activation()", "1,2\nactive")
    with refused("DBClusterNotFoundFault"):
        region.cluster("store")
    assert region.instance("writer")["DBInstanceIdentifier"] == region.writer("main") == "local-1"


def copy_snapshots(region: Region) -> None:
    def automated() -> list[str]:
        listed = region.call("DescribeDBClusterSnapshots", DBClusterIdentifier="market", SnapshotType="automated")
        return [one["DBClusterSnapshotIdentifier"] for one in listed["DBClusterSnapshots"]]

    until("there is an automated snapshot", automated)
    region.call("CreateDBClusterSnapshot", DBClusterIdentifier="market", DBClusterSnapshotIdentifier="manual")
    region.wait("db_cluster_snapshot_available", DBClusterSnapshotIdentifier="manual")
    region.expect("market", "insert into t values (3)", "")
    for source, target in [(automated()[0], "early"), ("manual", "kept")]:
        names = {"SourceDBClusterSnapshotIdentifier": source, "TargetDBClusterSnapshotIdentifier": target}
        region.call("CopyDBClusterSnapshot", **names)
        region.wait("db_cluster_snapshot_available", DBClusterSnapshotIdentifier=target)
    region.call("DeleteDBClusterSnapshot", DBClusterSnapshotIdentifier="manual")
    region.call("RestoreDBClusterFromSnapshot", DBClusterIdentifier="copy", SnapshotIdentifier="kept", Engine=ENGINE)
    region.add_instance("copy", "copy-1")
    region.expect("copy", f"{ROWS}; show maintenance_work_mem", "1,2\n64MB")
    region.delete_cluster("copy")


def upgrade(region: Region) -> None:
    request = {"DBClusterIdentifier": "market", "EngineVersion": "18", "ApplyImmediately": True}
    for more, word in [({}, "AllowMajorVersionUpgrade"), ({"AllowMajorVersionUpgrade": True}, f"{ENGINE}18")]:
        with refused("InvalidParameterCombination", word):
            region.rds.modify_db_cluster(**request, **more)
    request |= {**more, "DBClusterParameterGroupName": f"default.{ENGINE}18"}
    region.sixfold("cluster", "modify", "market", "--set", "vacuum_defer_cleanup_age=1")
    with refused("InvalidParameterCombination", "vacuum_defer_cleanup_age"):
        region.rds.modify_db_cluster(**request)
    region.sixfold("cluster", "modify", "market", "--unset", "vacuum_defer_cleanup_age")
    region.call("ModifyDBCluster", **request)
    region.wait("db_cluster_available", DBClusterIdentifier="market")
    region.wait("db_instance_available", DBInstanceIdentifier="market-1")
    automated = region.call("DescribeDBClusterSnapshots", DBClusterIdentifier="market", SnapshotType="automated")
    assert automated["DBClusterSnapshots"][0]["EngineVersion"] == "15", automated
    assert region.cluster("market")["EngineVersion"] == "18", region.cluster("market")
    region.expect("market", f"select left(aurora_version(), 2); set role app; {ROWS}", "18\n1,2,3", login=PLAIN)


def logs_and_lists(region: Region) -> None:
    instance, name = {"DBInstanceIdentifier": "market-1"}, "error/postgres.log"
    listed = region.call("DescribeDBLogFiles", **instance, FilenameContains="postgres")["DescribeDBLogFiles"]
    assert [file["LogFileName"] for file in listed] == [name], listed
    region.sql("market", 'select "<no such column>"')
    pages = region.rds.get_paginator("download_db_log_file_portion").paginate(
        **instance, LogFileName=name, PaginationConfig={"StartingToken": "0", "PageSize": 3}
    )
    assert re.search("ready to accept.*<no such column>", pages.build_full_result()["LogFileData"], re.S)
    assert "<no such column>" in region.call("DownloadDBLogFilePortion", **instance, LogFileName=name)["LogFileData"]
    with refused("DBLogFileNotFoundFault"):
        region.rds.download_db_log_file_portion(**instance, LogFileName="error/../pgdata/PG_VERSION")

    only = [{"Name": "parameter-name", "Values": ["work_mem"]}]
    for level in ["Cluster", ""]:
        defaults = region.call(f"DescribeEngineDefault{level}Parameters", **FAMILY, Filters=only)["EngineDefaults"]
        assert [one["ParameterValue"] for one in defaults["Parameters"]] == ["4096"], defaults
        kind, source = f"DB{level}ParameterGroup", "strict" if level else f"default.{ENGINE}15"
        target = {f"Target{kind}Identifier": "twin", f"Target{kind}Description": "twin"}
        region.call(f"Copy{kind}", **{f"Source{kind}Identifier": source}, **target)
        [copied] = region.call(f"DescribeDB{level}Parameters", **{f"{kind}Name": "twin"}, Filters=only)["Parameters"]
        assert copied["ParameterValue"] == ("7MB" if level else "4096"), copied
    options = region.call("DescribeOrderableDBInstanceOptions", Engine=ENGINE, EngineVersion="15")
    assert "db.r6g.large" in [one["DBInstanceClass"] for one in options["OrderableDBInstanceOptions"]]
    assert region.call("DescribeCertificates")["Certificates"] == []
    assert region.call("DescribePendingMaintenanceActions")["PendingMaintenanceActions"] == []


def clone_groups_and_subnets(region: Region) -> None:
    source = {"SourceDBClusterIdentifier": "market", "RestoreType": "copy-on-write", "UseLatestRestorableTime": True}
    region.call("RestoreDBClusterToPointInTime", DBClusterIdentifier="twin", **source)
    region.wait("db_cluster_available", DBClusterIdentifier="twin")
    wanted = {"clone-group-id": region.cluster("twin")["CloneGroupId"], "engine-mode": "provisioned"}
    listed = region.call("DescribeDBClusters", Filters=[{"Name": n, "Values": [v]} for n, v in wanted.items()])
    assert [one["DBClusterIdentifier"] for one in listed["DBClusters"]] == ["market", "twin"]

    with refused("SubnetAlreadyInUse", "market-1"):
        region.rds.modify_db_subnet_group(**SUBNETS, SubnetIds=["subnet-a"])
    region.call("ModifyDBSubnetGroup", **SUBNETS, SubnetIds=["subnet-b", "subnet-c"])
    assert len(region.call("DescribeDBSubnetGroups", **SUBNETS)["DBSubnetGroups"][0]["Subnets"]) == 2
    with refused("InvalidDBSubnetGroupStateFault", "market"):
        region.rds.delete_db_subnet_group(**SUBNETS)
    for name in ["twin", "market"]:
        region.delete_cluster(name)
    assert region.call("DescribeDBClusterSnapshots", **STORE)["DBClusterSnapshots"] == []
    region.call("DeleteDBSubnetGroup", **SUBNETS)


CASES = [
    parameters_and_subnets_take_effect,
    an_owner_with_rds_replication_replicates,
    a_new_class_and_its_formulas_wait_for_a_reboot,
    rename,
    copy_snapshots,
    upgrade,
    logs_and_lists,
    clone_groups_and_subnets,
]
