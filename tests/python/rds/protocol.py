"""What the server does with requests themselves: signatures, limits, refusals and markup."""

import json
import re
import ssl
from datetime import UTC, datetime, timedelta
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path
from unittest.mock import patch
from urllib.parse import urlsplit

from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from harness import Region, refused

MANUAL = Path(__file__).parents[3] / "docs/reference/rds-api.md"
MARKUP = '</Value><script>alert("&amp;")</script>]]> é\r\n'


def post(region: Region, body: str, age: timedelta = timedelta(), sent: str | None = None) -> tuple[int, str]:
    """Signs `body` as of some time ago, and sends it or else `sent`."""
    request = AWSRequest("POST", region.url + "/", data=body.encode())
    with patch("botocore.auth.get_current_datetime", lambda: datetime.now(UTC) - age):
        SigV4Auth(Credentials(*region.key), "rds", region.name).add_auth(request)
    address, authority = urlsplit(region.url).netloc, region.environment.get("AWS_CA_BUNDLE")
    if authority:
        connection = HTTPSConnection(address, context=ssl.create_default_context(cafile=authority))
    else:
        connection = HTTPConnection(address)
    connection.request("POST", "/", sent or body, dict(request.headers))
    response = connection.getresponse()
    return response.status, response.read().decode()


def documented_actions(region: Region) -> set[str]:
    table = MANUAL.read_text().split("## Actions")[1].split("\n#")[0]
    return set(re.findall(r"`(\w+)`", table)) & set(region.rds.meta.service_model.operation_names)


def bad_requests_are_refused(region: Region) -> None:
    describe = "Action=DescribeDBClusters&Version=2014-10-31"
    assert post(region, describe)[0] == 200
    for (status, text), (wanted, words) in [
        (post(region, describe, age=timedelta(minutes=20)), (403, "Signature expired")),
        (post(region, describe, age=timedelta(minutes=-20)), (403, "not yet current")),
        (post(region, describe, sent="Action=DescribeDBInstances"), (403, "SignatureDoesNotMatch")),
        (post(region, describe + "&Marker=" + "x" * 3_000_000), (413, "RequestEntityTooLarge")),
        (post(region, describe + "&MaxRecords=0"), (400, "MaxRecords")),
        (post(region, describe + "&Marker=%3Cb%3E"), (400, "&lt;b&gt;")),
    ]:
        assert status == wanted and words in text, text
    with refused("SignatureDoesNotMatch"):
        region.client(region.key[0], "wrong").describe_db_clusters()
    with refused("SignatureDoesNotMatch", region.name):
        region.client(*region.key, region="eu-north-1").describe_db_clusters()
    with refused("InvalidParameterCombination", "KmsKeyId", "EnableIAMDatabaseAuthentication"):
        region.rds.create_db_cluster(
            DBClusterIdentifier="x", Engine="aurora-postgresql", KmsKeyId="k", EnableIAMDatabaseAuthentication=True
        )
    for options, code, word in [
        ({"DBClusterIdentifier": MARKUP}, "InvalidParameterValue", "<script>"),
        ({"DBClusterIdentifier": "MAIN"}, "DBClusterAlreadyExistsFault", "main"),
        ({"Engine": "oracle-ee"}, "InvalidParameterCombination", "oracle-ee"),
        ({"StorageEncrypted": True}, "InvalidParameterCombination", "StorageEncrypted"),
        ({"BackupRetentionPeriod": 36}, "InvalidParameterValue", "BackupRetentionPeriod"),
        ({"DBClusterParameterGroupName": "none"}, "DBClusterParameterGroupNotFound", "none"),
        ({"MasterUsername": "a'; --"}, "InvalidParameterValue", "MasterUsername"),
        ({"MasterUsername": "pg_boss"}, "InvalidParameterValue", "reserves"),
        ({"EngineVersion": "15.99"}, "InvalidParameterCombination", "a host has only"),
    ]:
        valid = {"DBClusterIdentifier": "x", "Engine": "aurora-postgresql", "MasterUsername": "boss"}
        with refused(code, word):
            region.rds.create_db_cluster(**{**valid, **options}, MasterUserPassword="password")
    with refused("DBClusterNotFoundFault", "<script>"):
        region.cluster(MARKUP)
    with refused("DBClusterNotFoundFault"):
        region.cluster("x")


def keys_limit_access(region: Region) -> None:
    key = json.loads(region.sixfold("access-key", "create", "viewer", "--read-only", "--json"))["access_key"]
    viewer = region.client(key["id"], key["secret"])
    assert viewer.describe_db_clusters()["DBClusters"]
    with refused("AccessDenied", "StopDBCluster"):
        viewer.stop_db_cluster(DBClusterIdentifier="main")
    with refused("AccessDenied", "DownloadDBLogFilePortion"):
        viewer.download_db_log_file_portion(DBInstanceIdentifier="local-1", LogFileName="error/postgres.log")
    listed = region.sixfold("access-key", "list")
    assert key["id"] in listed and key["secret"] not in listed
    region.sixfold("access-key", "delete", key["id"])
    with refused("InvalidClientTokenId"):
        viewer.describe_db_clusters()


def exactly_the_documented_actions_exist(region: Region) -> None:
    documented = documented_actions(region)
    for action in region.rds.meta.service_model.operation_names:
        assert f"`{action}`" in MANUAL.read_text(), f"the manual does not say why there is no {action}"
        status, text = post(region, f"Action={action}&Unheard=1")
        wanted = f"support Unheard in {action}" if action in documented else f"support the action {action}"
        assert status == 400 and wanted in text, text
