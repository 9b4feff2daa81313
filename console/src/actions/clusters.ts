// Creating, modifying, stopping and deleting clusters.

import { type Overview, call } from "../api";
import { type Done, checkbox, choice, confirm, confirmDeletion, freeName, nameInput } from "../dialog";
import { field, h } from "../dom";
import { engine, reason } from "../format";
import { type View, clusterNames, snapshotNames } from "../view";
import { classChoice, withInstances } from "./instances";

const PASSWORD = { type: "password", autocomplete: "new-password", minlength: "8", maxlength: "128" };

export function createCluster(overview: Overview, done: Done): void {
  const installed = overview.hosts.flatMap((host) => host.engines);
  const engines = choice([...new Map(installed.map((one) => [`aurora-${one.engine} ${one.engine_version}`, engine(one.engine, one.engine_version)]))]);
  const [name, size] = [nameInput("database", clusterNames(overview)), classChoice()];
  const count = choice([["1", "A writer"], ["2", "A writer and a replica"], ["3", "A writer and two replicas"]]);
  const user = h("input", { value: "admin", required: "", autocomplete: "off", spellcheck: "false" });
  const password = h("input", { ...PASSWORD, required: "" });
  const database = h("input", { placeholder: "Optional", spellcheck: "false" });
  const run = async () => {
    const cluster = name.value.trim();
    const [Engine = "", EngineVersion = ""] = engines.value.split(" ");
    const login = { MasterUsername: user.value.trim(), MasterUserPassword: password.value, DatabaseName: database.value.trim() };
    await call("CreateDBCluster", { DBClusterIdentifier: cluster, Engine, EngineVersion, ...login });
    return withInstances(overview, cluster, size.value, `Creating ${cluster}.`, Number(count.value));
  };
  const pair = (...fields: HTMLElement[]) => h("div", { class: "pair" }, ...fields);
  const fields = [
    pair(field("Name", name), field("Engine", engines)),
    field("Class", size),
    pair(field("Instances", count), field("First database", database)),
    pair(field("Master user", user), field("Master password", password)),
  ];
  confirm({ title: "Create a cluster", effect: "Its data has six copies in three zones.", fields, verb: "Create", run }, done);
}

export function modifyCluster({ cluster, restorable }: View, done: Done): void {
  const name = cluster.DBClusterIdentifier;
  const password = h("input", { ...PASSWORD, placeholder: "Unchanged" });
  const days = h("input", { type: "number", min: "0", value: String(cluster.BackupRetentionPeriod) });
  const protection = checkbox("Deletion protection", cluster.DeletionProtection);
  const run = async () => {
    await call("ModifyDBCluster", {
      DBClusterIdentifier: name,
      MasterUserPassword: password.value,
      BackupRetentionPeriod: days.value === days.defaultValue ? "" : days.value,
      DeletionProtection: String(protection.input.checked),
    });
    return `Modifying ${name}.`;
  };
  const fields = [field("Master password", password), restorable && field("Backup retention in days", days), protection.element];
  confirm({ title: `Modify ${name}`, effect: "The changes apply at once, without a restart.", fields, verb: "Save", run }, done);
}

export function stopCluster({ cluster: { DBClusterIdentifier: name } }: View, done: Done): void {
  const run = () => call("StopDBCluster", { DBClusterIdentifier: name }).then(() => `Stopping ${name}.`);
  confirm({ title: `Stop ${name}`, effect: "Its instances shut down and all sessions are closed. The data stays.", fields: [], verb: "Stop", disruptive: true, run }, done);
}

export function startCluster({ cluster: { DBClusterIdentifier: name } }: View, done: Done): void {
  const run = () => call("StartDBCluster", { DBClusterIdentifier: name }).then(() => `Starting ${name}.`);
  confirm({ title: `Start ${name}`, effect: "Its instances start again at the same addresses.", fields: [], verb: "Start", run }, done);
}

export function deleteCluster(view: View, done: Done): void {
  const name = view.cluster.DBClusterIdentifier;
  const [snapshot, hasBackup] = [freeName(`${name}-final`, snapshotNames(view)), view.restorable !== null];
  const keep = checkbox(`Take a final snapshot, ${snapshot}`, hasBackup && Boolean(view.storage?.durable_lsn));
  const remove = () => call("DeleteDBCluster", { DBClusterIdentifier: name, FinalDBSnapshotIdentifier: keep.input.checked ? snapshot : "", SkipFinalSnapshot: String(!keep.input.checked) });
  const run = async () => {
    // The instances go only when nothing else is in the way.
    await remove().catch(async (error: unknown) => {
      if (!reason(error).includes("still has DB instances")) throw error;
      const replicasFirst = view.members.filter((one) => one.DBInstanceStatus !== "deleting").sort((a, b) => Number(a.isWriter) - Number(b.isWriter));
      for (const { DBInstanceIdentifier } of replicasFirst) await call("DeleteDBInstance", { DBInstanceIdentifier });
      await remove();
    });
    return `Deleting ${name}.`;
  };
  const effect = `Deletes its instances and its data. ${hasBackup ? "Its backup and snapshots stay." : "Backup is off, so this cannot be undone."}`;
  confirmDeletion(name, { effect, fields: [hasBackup && keep.element], run }, done);
}
