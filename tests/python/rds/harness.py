"""A running development cluster, as a user of AWS's clients sees it."""

import json
import os
import shlex
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import boto3
from botocore import xform_name
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from shapes import check_response

PATIENCE_SECONDS = 180
PASSWORD = 'it\'s a \\ "pass" & word'
ENGINE = "aurora-postgresql"

Json = dict[str, Any]


def until(what: str, look: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not look():
        assert time.monotonic() < deadline, f"waited in vain until {what}"
        time.sleep(0.25)


@contextmanager
def refused(code: str, *words: str) -> Iterator[None]:
    try:
        yield
    except ClientError as error:
        said = error.response["Error"]
        assert said["Code"] == code and all(word in said["Message"] for word in words), said
    else:
        raise AssertionError(f"expected {code}")


class Region:
    """One region. `call` goes through the aws CLI if one is given, and otherwise through boto3."""

    def __init__(self, binary: str, directory: str, cli: str | None = None) -> None:
        self.binary, self.directory, self.cli = binary, directory, cli
        self.called: set[str] = set()
        self.store = Path(directory, "control/control.redb")
        self.sign_in()

    def sign_in(self) -> None:
        words = shlex.split(self.sixfold("dev", "env"), comments=True)
        self.environment = {
            **dict(word.split("=", 1) for word in words if "=" in word),
            "PATH": os.environ["PATH"],
            "HOME": self.directory,
            "AWS_EC2_METADATA_DISABLED": "true",
        }
        self.url, self.name = self.environment["AWS_ENDPOINT_URL"], self.environment["AWS_REGION"]
        assert urlsplit(self.url).hostname == "127.0.0.1", self.url
        self.key = self.environment["AWS_ACCESS_KEY_ID"], self.environment["AWS_SECRET_ACCESS_KEY"]
        self.rds = self.client(*self.key)
        until("the API answers", self.is_up)

    def sixfold(self, *arguments: str) -> str:
        return subprocess.check_output([self.binary, *arguments, "--dir", self.directory], text=True)

    def lose_store(self) -> Json:
        """Deletes the control store and rebuilds it. Returns the recovery's report."""
        self.sixfold("dev", "kill", "control")
        self.store.unlink()
        report = json.loads(self.sixfold("control", "recover", "--json"))
        self.sixfold("dev", "start", "control")
        until("the control plane is back", lambda: not self.complaint("access-key", "list"))
        self.sign_in()
        return report

    def complaint(self, *arguments: str) -> str:
        """Why a command fails; empty if it does not."""
        done = subprocess.run([self.binary, *arguments, "--dir", self.directory], capture_output=True, text=True)
        return done.stderr if done.returncode else ""

    def client(self, key_id: str, secret: str, region: str | None = None) -> Any:  # noqa: ANN401 - made at run time
        client = boto3.client(
            "rds",
            endpoint_url=self.url,
            region_name=region or self.name,
            aws_access_key_id=key_id,
            aws_secret_access_key=secret,
            verify=self.environment.get("AWS_CA_BUNDLE"),
            config=Config(proxies={}, retries={"mode": "standard"}),
        )

        def check(http_response: Any, model: Any, **_: object) -> None:  # noqa: ANN401
            if b"<Code>InvalidAction<" not in http_response.content:
                check_response(model, http_response.status_code, http_response.content)

        client.meta.events.register("after-call.rds.*", check)
        return client

    def call(self, action: str, **parameters: object) -> Json:
        self.called.add(action)
        if not self.cli:
            return getattr(self.rds, xform_name(action))(**parameters)
        command = [self.cli, "rds", xform_name(action, "-"), "--endpoint-url", self.url, "--output", "json"]
        command += ["--cli-input-json", json.dumps(parameters, default=str)]
        return json.loads(subprocess.check_output(command, env=self.environment, text=True) or "{}")

    def wait(self, waiter: str, **parameters: object) -> None:
        patience = {"Delay": 0.25, "MaxAttempts": 4 * PATIENCE_SECONDS}
        self.rds.get_waiter(waiter).wait(**parameters, WaiterConfig=patience)

    def is_up(self) -> bool:
        try:
            return self.cluster("main")["Status"] == "available"
        except (BotoCoreError, ClientError):
            return False

    def cluster(self, name: str) -> Json:
        return self.rds.describe_db_clusters(DBClusterIdentifier=name)["DBClusters"][0]

    def instance(self, name: str) -> Json:
        return self.rds.describe_db_instances(DBInstanceIdentifier=name)["DBInstances"][0]

    def wait_for_sql(self, cluster: str, query: str, wanted: str, endpoint: str = "Endpoint") -> None:
        """Repeats a query until its output or its error contains `wanted`."""
        found = ""

        def has_it() -> bool:
            nonlocal found
            found = self.sql(cluster, query, endpoint)
            return wanted in found

        try:
            until(f"{query} on {cluster} gives {wanted!r}", has_it)
        except AssertionError as error:
            raise AssertionError(f"{error}; it gives {found!r}") from None

    def writer(self, cluster: str) -> str | None:
        members = self.cluster(cluster)["DBClusterMembers"]
        return next((member["DBInstanceIdentifier"] for member in members if member["IsClusterWriter"]), None)

    def create_cluster(self, name: str, **options: object) -> None:
        login = {"MasterUsername": "boss", "MasterUserPassword": PASSWORD, "DatabaseName": "shop"}
        self.call("CreateDBCluster", DBClusterIdentifier=name, **{"Engine": ENGINE, **login, **options})

    def add_instance(self, cluster: str, name: str, **options: object) -> None:
        names = {"DBClusterIdentifier": cluster, "DBInstanceIdentifier": name}
        self.call("CreateDBInstance", **names, **{"DBInstanceClass": "db.r6g.large", "Engine": ENGINE, **options})
        self.wait("db_instance_available", DBInstanceIdentifier=name)
        self.wait("db_cluster_available", DBClusterIdentifier=cluster)

    def delete_cluster(self, name: str, **final: object) -> None:
        for member in self.cluster(name)["DBClusterMembers"]:
            self.call("DeleteDBInstance", DBInstanceIdentifier=member["DBInstanceIdentifier"])
        self.call("DeleteDBCluster", DBClusterIdentifier=name, **(final or {"SkipFinalSnapshot": True}))
        self.wait("db_cluster_deleted", DBClusterIdentifier=name)

    def sql(
        self, cluster: str, query: str, endpoint: str = "Endpoint", password: str = PASSWORD, login: str = ""
    ) -> str:
        """The query's output, or else psql's error. `endpoint` is a field of the cluster, or an address."""
        described = self.cluster(cluster)
        host = described.get(endpoint, endpoint)
        psql = os.path.join(os.environ.get("SIXFOLD_PG_BIN", "/usr/lib/postgresql/15/bin"), "psql")
        user = ["-U", described["MasterUsername"], "-d", login or described.get("DatabaseName", "postgres")]
        command = [psql, "-XAtqw", "-h", host, "-p", str(described["Port"]), *user, "-c", query]
        environment = {"PGPASSWORD": password, "PGCONNECT_TIMEOUT": "60"}
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=PATIENCE_SECONDS)
        return done.stderr.strip() if done.returncode else done.stdout.strip()

    def expect(self, cluster: str, query: str, wanted: str, **options: str) -> None:
        found = self.sql(cluster, query, **options)
        assert found == wanted, f"{query} on {cluster}: {found!r}, expected {wanted!r}"
