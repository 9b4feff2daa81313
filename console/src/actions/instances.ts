// Adding, resizing, promoting and deleting instances.

import { type Overview, call } from "../api";
import { type Done, choice, confirm, confirmDeletion, freeName, nameInput } from "../dialog";
import { field } from "../dom";
import { reason } from "../format";
import { type Member, type View, instanceNames, zoneNames } from "../view";

const UNSIZED = "db.sixfold";
/** A selection; the API takes any class. */
const CLASSES = new Map([
  [UNSIZED, "the engine's defaults, no limits"],
  ["db.t4g.micro", "1 GiB, 2 CPUs"],
  ["db.t4g.small", "2 GiB, 2 CPUs"],
  ["db.t4g.medium", "4 GiB, 2 CPUs"],
  ["db.t4g.large", "8 GiB, 2 CPUs"],
  ["db.r6g.large", "16 GiB, 2 CPUs"],
  ["db.r6g.xlarge", "32 GiB, 4 CPUs"],
  ["db.r6g.2xlarge", "64 GiB, 8 CPUs"],
  ["db.r6g.4xlarge", "128 GiB, 16 CPUs"],
  ["db.r6g.8xlarge", "256 GiB, 32 CPUs"],
]);

export function classChoice(value = UNSIZED): HTMLSelectElement {
  const names = [...new Set([...CLASSES.keys(), value])];
  return Object.assign(choice(names.map((name) => [name, CLASSES.has(name) ? `${name} (${CLASSES.get(name)})` : name])), { value });
}

export function writerClass({ members }: View): string {
  return members.find((one) => one.isWriter)?.DBInstanceClass ?? UNSIZED;
}

export function candidates({ members }: View): Member[] {
  return members.filter((one) => !one.isWriter && one.DBInstanceStatus === "available");
}

function createInstance(cluster: string, name: string, size: string, zone = ""): Promise<void> {
  return call("CreateDBInstance", { DBClusterIdentifier: cluster, DBInstanceIdentifier: name, DBInstanceClass: size, AvailabilityZone: zone });
}

/** Gives a new cluster its instances. The cluster exists either way, so a failure is only added to the message. */
export async function withInstances(overview: Overview, cluster: string, size: string, message: string, count = 1): Promise<string> {
  const taken = instanceNames(overview);
  for (let made = 0; made < count; made++) {
    const name = freeName(cluster, taken);
    taken.push(name);
    try {
      await createInstance(cluster, name, size);
    } catch (error) {
      return `${message} Instance ${name} was not created: ${reason(error)}`;
    }
  }
  return message;
}

export function addReplica(view: View, done: Done): void {
  const cluster = view.cluster.DBClusterIdentifier;
  const name = nameInput(cluster, instanceNames(view));
  const size = classChoice(writerClass(view));
  const zone = choice([["", "Any"], ...zoneNames(view).map((one): [string, string] => [one, one])]);
  const run = async () => {
    await createInstance(cluster, name.value.trim(), size.value, zone.value);
    return `Starting instance ${name.value}.`;
  };
  const effect = "The replica reads the cluster's own storage, so no data is copied. It can be promoted in a failover.";
  confirm({ title: `Add a replica to ${cluster}`, effect, fields: [field("Name", name), field("Class", size), field("Zone", zone)], verb: "Add replica", run }, done);
}

export function failOver(view: View, done: Done): void {
  const cluster = view.cluster.DBClusterIdentifier;
  const target = choice(candidates(view).map(({ DBInstanceIdentifier: name, AvailabilityZone: zone }) => [name, `${name} (zone ${zone ?? "unknown"})`]));
  const run = async () => {
    await call("FailoverDBCluster", { DBClusterIdentifier: cluster, TargetDBInstanceIdentifier: target.value });
    return `Failover to ${target.value} has started.`;
  };
  const effect = "Sessions on the writer are closed and have to reconnect. No acknowledged commit is lost, and the old writer becomes a replica.";
  confirm({ title: `Fail over ${cluster}`, effect, fields: [field("New writer", target)], verb: "Fail over", disruptive: true, run }, done);
}

export function resize({ DBInstanceIdentifier: name, DBInstanceClass: present }: Member, done: Done): void {
  const size = classChoice(present);
  const run = async () => {
    await call("ModifyDBInstance", { DBInstanceIdentifier: name, DBInstanceClass: size.value, ApplyImmediately: "true" });
    return `Changing ${name} to ${size.value}.`;
  };
  const effect = "The class sets its buffers, connections and cache. The instance restarts, and its sessions have to reconnect.";
  confirm({ title: `Resize ${name}`, effect, fields: [field("Class", size)], verb: "Resize", disruptive: true, run }, done);
}

export function deleteInstance({ DBInstanceIdentifier: name, isWriter }: Member, done: Done): void {
  const run = async () => {
    await call("DeleteDBInstance", { DBInstanceIdentifier: name });
    return `Deleting instance ${name}.`;
  };
  const effect = `Its sessions are closed. The data stays in the cluster's storage.${isWriter ? " A replica, if there is one, becomes the writer." : ""}`;
  confirmDeletion(name, { effect, fields: [], run }, done);
}
