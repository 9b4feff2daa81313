// What can be done from the console. Each action is a request to the RDS API.

import { call } from "./api";
import { choice, confirm, freeName, nameInput } from "./dialog";
import { field, h } from "./dom";
import { moment, reason } from "./format";
import { type Member, type View, zoneNames } from "./view";

type Done = (message: string) => void;

export interface Action {
  label: string;
  /** Why it cannot be done now. */
  obstacle: (view: View) => string | null;
  open: (view: View, done: Done) => void;
}

const INSTANCE_CLASS = "db.sixfold";

function unavailable({ cluster }: View): string | null {
  return ["available", "storage-full"].includes(cluster.Status) ? null : `The cluster is ${cluster.Status}`;
}

function candidates({ members }: View): Member[] {
  return members.filter((one) => !one.isWriter && one.DBInstanceStatus === "available");
}

const clusterNames = ({ clusters }: View) => clusters.map((one) => one.DBClusterIdentifier);
const instanceNames = ({ instances }: View) => instances.map((one) => one.DBInstanceIdentifier);

function createInstance(view: View, cluster: string, name: string, zone = ""): Promise<void> {
  return call("CreateDBInstance", {
    DBClusterIdentifier: cluster,
    DBInstanceIdentifier: name,
    DBInstanceClass: INSTANCE_CLASS,
    Engine: view.cluster.Engine,
    AvailabilityZone: zone,
  });
}

/** Gives a new cluster its writer. The cluster exists either way, so a failure is only reported. */
async function withWriter(view: View, cluster: string, message: string): Promise<string> {
  try {
    await createInstance(view, cluster, freeName(cluster, instanceNames(view)));
    return message;
  } catch (error) {
    return `${message} It has no instance: ${reason(error)}`;
  }
}

function addReplica(view: View, done: Done): void {
  const cluster = view.cluster.DBClusterIdentifier;
  const name = nameInput(cluster, instanceNames(view));
  const zone = choice([["", "Any"], ...zoneNames(view).map((one): [string, string] => [one, one])]);
  const run = async () => {
    await createInstance(view, cluster, name.value.trim(), zone.value);
    return `Starting instance ${name.value}.`;
  };
  const effect = "The replica reads the cluster's own storage, so no data is copied. It can be promoted in a failover.";
  confirm({ title: `Add a replica to ${cluster}`, effect, fields: [field("Name", name), field("Zone", zone)], verb: "Add replica", run }, done);
}

function failOver(view: View, done: Done): void {
  const cluster = view.cluster.DBClusterIdentifier;
  const target = choice(candidates(view).map(({ DBInstanceIdentifier: name, AvailabilityZone: zone }) => [name, `${name} (zone ${zone ?? "unknown"})`]));
  const run = async () => {
    await call("FailoverDBCluster", { DBClusterIdentifier: cluster, TargetDBInstanceIdentifier: target.value });
    return `Failover to ${target.value} has started.`;
  };
  const effect = "Sessions on the writer are closed and have to reconnect. No acknowledged commit is lost, and the old writer becomes a replica.";
  confirm({ title: `Fail over ${cluster}`, effect, fields: [field("New writer", target)], verb: "Fail over", disruptive: true, run }, done);
}

function clone(view: View, done: Done): void {
  const source = view.cluster.DBClusterIdentifier;
  const name = nameInput(`${source}-clone`, clusterNames(view));
  const run = async () => {
    const cluster = name.value.trim();
    await call("RestoreDBClusterToPointInTime", {
      DBClusterIdentifier: cluster,
      SourceDBClusterIdentifier: source,
      RestoreType: "copy-on-write",
      UseLatestRestorableTime: "true",
    });
    return withWriter(view, cluster, `Cloning ${source} to ${cluster}.`);
  };
  const effect = `Creates a cluster with one instance and every commit made so far. It shares page files with ${source} until either changes them.`;
  confirm({ title: `Clone ${source}`, effect, fields: [field("New cluster", name)], verb: "Clone", run }, done);
}

/** A time input and a slider over the restorable period, which follow each other. */
function timePicker({ restorable }: View): { element: HTMLElement; input: HTMLInputElement } {
  const seconds = (time: string | undefined) => (time ? Date.parse(time) / 1000 : 0);
  const [min, max] = [Math.ceil(seconds(restorable?.at(0)?.[0])), Math.floor(seconds(restorable?.at(-1)?.[1]))];
  const slider = h("input", { type: "range", min: String(min), max: String(max), value: String(max), "aria-label": "Position in the restorable period" });
  const input = h("input", { value: moment(max * 1000), spellcheck: "false" });
  slider.addEventListener("input", () => (input.value = moment(slider.valueAsNumber * 1000)));
  input.addEventListener("input", () => (slider.valueAsNumber = seconds(utc(input.value)) || max));
  return { element: h("div", { hidden: "" }, field("Time (UTC)", input), slider), input };
}

function utc(typed: string): string {
  const time = typed.trim().replace(" ", "T");
  return /T.*[Z+-]/i.test(time) ? time : `${time}Z`;
}

function restore(view: View, done: Done): void {
  const source = view.cluster.DBClusterIdentifier;
  const name = nameInput(`${source}-restore`, clusterNames(view));
  const snapshots = view.ownSnapshots.map(({ DBClusterSnapshotIdentifier: id }): [string, string] => [`snapshot:${id}`, `Snapshot ${id}`]);
  const point = choice([["latest", "The latest commit"], ["time", "A point in time"], ...snapshots]);
  const picker = timePicker(view);
  point.addEventListener("change", () => (picker.element.hidden = point.value !== "time"));
  const run = async () => {
    const cluster = name.value.trim();
    const [kind, snapshot] = point.value.split(":");
    if (snapshot) {
      await call("RestoreDBClusterFromSnapshot", { DBClusterIdentifier: cluster, SnapshotIdentifier: snapshot, Engine: view.cluster.Engine });
    } else {
      const target: Record<string, string> = kind === "time" ? { RestoreToTime: utc(picker.input.value) } : { UseLatestRestorableTime: "true" };
      await call("RestoreDBClusterToPointInTime", { DBClusterIdentifier: cluster, SourceDBClusterIdentifier: source, ...target });
    }
    return withWriter(view, cluster, `Restoring ${source} to ${cluster}.`);
  };
  const effect = `Creates a cluster with one instance from the backup. ${source} keeps running and does not change.`;
  const fields = [field("New cluster", name), field("Restore to", point), picker.element];
  confirm({ title: `Restore ${source}`, effect, fields, verb: "Restore", run }, done);
}

export const ACTIONS: Action[] = [
  { label: "Add replica", obstacle: unavailable, open: addReplica },
  { label: "Fail over", obstacle: (view) => (candidates(view).length > 0 ? null : "No replica is available"), open: failOver },
  { label: "Clone", obstacle: (view) => (view.storage ? null : "The volume does not exist yet"), open: clone },
  { label: "Restore", obstacle: (view) => (view.restorable?.length ? null : "Nothing can be restored"), open: restore },
];
