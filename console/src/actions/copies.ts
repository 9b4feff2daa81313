// Snapshots, clones and restores.

import { type Overview, type Snapshot, call } from "../api";
import { type Done, choice, confirm, confirmDeletion, nameInput } from "../dialog";
import { field, h } from "../dom";
import { moment } from "../format";
import { type View, clusterNames, snapshotNames } from "../view";
import { classChoice, withInstances, writerClass } from "./instances";

export function clone(view: View, done: Done): void {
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
    return withInstances(view, cluster, writerClass(view), `Cloning ${source} to ${cluster}.`);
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

export function restore(view: View, done: Done): void {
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
    return withInstances(view, cluster, writerClass(view), `Restoring ${source} to ${cluster}.`);
  };
  const effect = `Creates a cluster with one instance from the backup. ${source} keeps running and does not change.`;
  const fields = [field("New cluster", name), field("Restore to", point), picker.element];
  confirm({ title: `Restore ${source}`, effect, fields, verb: "Restore", run }, done);
}

export function takeSnapshot(view: View, done: Done): void {
  const cluster = view.cluster.DBClusterIdentifier;
  const name = nameInput(`${cluster}-snapshot`, snapshotNames(view));
  const run = async () => {
    await call("CreateDBClusterSnapshot", { DBClusterIdentifier: cluster, DBClusterSnapshotIdentifier: name.value.trim() });
    return `Taking snapshot ${name.value}.`;
  };
  const effect = "Keeps this moment in the backup until you delete the snapshot, even after the cluster is gone.";
  confirm({ title: `Take a snapshot of ${cluster}`, effect, fields: [field("Name", name)], verb: "Take snapshot", run }, done);
}

export function restoreSnapshot(overview: Overview, snapshot: Snapshot, done: Done): void {
  const id = snapshot.DBClusterSnapshotIdentifier;
  const [name, size] = [nameInput(`${snapshot.DBClusterIdentifier}-restore`, clusterNames(overview)), classChoice()];
  const run = async () => {
    const cluster = name.value.trim();
    await call("RestoreDBClusterFromSnapshot", { DBClusterIdentifier: cluster, SnapshotIdentifier: id, Engine: snapshot.Engine });
    return withInstances(overview, cluster, size.value, `Restoring ${id} to ${cluster}.`);
  };
  const effect = `Creates a cluster with one instance, and the data and passwords of ${moment(snapshot.SnapshotCreateTime)} UTC.`;
  confirm({ title: `Restore ${id}`, effect, fields: [field("New cluster", name), field("Class", size)], verb: "Restore", run }, done);
}

export function deleteSnapshot({ DBClusterSnapshotIdentifier: id }: Snapshot, done: Done): void {
  const run = async () => {
    await call("DeleteDBClusterSnapshot", { DBClusterSnapshotIdentifier: id });
    return `Deleting snapshot ${id}.`;
  };
  confirmDeletion(id, { effect: "This cannot be undone. Clusters that were restored from it keep their data.", fields: [], run }, done);
}
