"""What becomes of clusters when the control store is restored from a backup, or lost."""

from botocore.exceptions import ClientError
from harness import ENGINE, Region, refused, until
from scenarios import ORDERS, settings

GROUP = {"DBClusterParameterGroupName": "tuned"}


def clusters_keep_their_settings(region: Region) -> None:
    def set_work_mem(value: str) -> None:
        region.call("ModifyDBClusterParameterGroup", **GROUP, Parameters=settings(work_mem=value))
        region.wait_for_sql("orders", "show work_mem", value)

    def is_back(value: str) -> bool:
        try:
            found = region.rds.describe_db_cluster_parameters(**GROUP, Source="user")["Parameters"]
            return [one["ParameterValue"] for one in found] == [value]
        except ClientError:
            return False

    def check(value: str) -> None:
        until(f"the group has {value}", lambda: is_back(value))
        assert region.cluster("orders")["DeletionProtection"]
        region.call("RebootDBInstance", DBInstanceIdentifier="orders-1")
        region.wait("db_instance_available", DBInstanceIdentifier="orders-1")
        region.wait_for_sql("orders", "select n, current_setting('work_mem') from t", f"1|{value}")

    def restart_control(store: bytes | None = None) -> bytes:
        region.sixfold("dev", "kill", "control")
        if store:
            region.store.write_bytes(store)
        content = region.store.read_bytes()
        region.sixfold("dev", "start", "control")
        return content

    version = region.call("DescribeDBEngineVersions", Engine=ENGINE, DefaultOnly=True)["DBEngineVersions"][0]
    family = version["DBParameterGroupFamily"]
    region.call("CreateDBClusterParameterGroup", **GROUP, DBParameterGroupFamily=family, Description="tuned")
    region.create_cluster("orders", **GROUP)
    region.add_instance("orders", "orders-1")
    region.expect("orders", "create table t as select 1 n", "")
    set_work_mem("9MB")
    backup = restart_control()
    until("the API is back", region.is_up)

    # The storage nodes know nothing that this backup lacks, so it is accepted.
    region.call("ModifyDBCluster", **ORDERS, DeletionProtection=True)
    set_work_mem("11MB")
    assert "is protected" in region.complaint("volume", "delete", "orders", "--force")
    restart_control(backup)
    check("11MB")

    # Now they do. The agent must not forget the later cluster while the backup is in use.
    region.create_cluster("later")
    region.wait("db_cluster_available", DBClusterIdentifier="later")
    set_work_mem("13MB")
    restart_control(backup)
    until("the store is refused", lambda: "out of date" in region.complaint("volume", "list"))
    region.sixfold("dev", "kill", "control")
    assert "deleted keys work again" in region.sixfold("control", "recover")
    region.sixfold("dev", "start", "control")
    check("13MB")
    region.wait("db_cluster_available", DBClusterIdentifier="later")

    old = region.rds
    assert any("access-key create" in step for step in region.lose_store()["next_steps"])
    with refused("InvalidClientTokenId"):
        old.describe_db_clusters()
    check("13MB")
    assert region.cluster("orders")["DBClusterParameterGroup"] == "tuned"
