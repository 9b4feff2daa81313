// The lists of instances, snapshots, regions and events.

import type { Offer } from "./actions";
import { deleteSnapshot, restoreSnapshot } from "./actions/copies";
import { deleteInstance, resize } from "./actions/instances";
import { awaitingReboot, reboot, rebootObstacle, rebootPending } from "./actions/reboot";
import type { Overview, Snapshot } from "./api";
import { badge, h, note, table } from "./dom";
import { address, moment, number } from "./format";
import { rebootMark } from "./status";
import type { View } from "./view";

export function instances(view: View, offer: Offer): HTMLElement[] {
  const { members } = view;
  if (members.length === 0) return [note("The cluster has no instance. The first one becomes its writer.")];
  const rows = members.map((one) => [
    h("strong", {}, one.DBInstanceIdentifier),
    one.isWriter ? "Writer" : "Replica",
    one.AvailabilityZone ?? "–",
    badge(one.DBInstanceStatus),
    one.DBInstanceClass,
    h("code", {}, address(one.Endpoint?.Address, one.Endpoint?.Port)),
    one.isWriter || one.lagMs === undefined ? "–" : `${number(one.lagMs)} ms`,
    h(
      "div",
      { class: "actions" },
      // The mark's place stays, so that the focus does not move to another button when it goes.
      h("span", { class: "mark" }, one.isRebootPending && rebootMark()),
      offer("Reboot", (done) => reboot(view, one, done), rebootObstacle(one)),
      offer("Resize", (done) => resize(one, done)),
      offer("Delete", (done) => deleteInstance(one, done)),
    ),
  ]);
  const problems = new Set(members.flatMap((one) => one.StatusInfos.map((info) => info.Message)));
  const waiting = awaitingReboot(view).length;
  const all = waiting > 1 ? [note(`${waiting} instances have changed settings that wait for a reboot.`), offer("Reboot all pending", (done) => rebootPending(view, done))] : [];
  return [table(["Name", "Role", "Zone", "Status", "Class", "Address", "Lag", ""], rows), h("div", { class: "actions pending" }, ...all), ...[...problems].map(note)];
}

export function snapshots(overview: Overview, all: Snapshot[], offer: Offer): HTMLElement {
  if (all.length === 0) return note(overview.restorable ? "No snapshot has been taken." : "Snapshots need backup, which is off.");
  const rows = [...all].sort((a, b) => b.SnapshotCreateTime.localeCompare(a.SnapshotCreateTime)).map((one) => [
    h("strong", {}, one.DBClusterSnapshotIdentifier),
    one.DBClusterIdentifier,
    moment(one.SnapshotCreateTime),
    badge(one.Status),
    h(
      "div",
      { class: "actions" },
      offer("Restore", (done) => restoreSnapshot(overview, one, done), one.Status === "available" ? null : `The snapshot is ${one.Status}`),
      offer("Delete", (done) => deleteSnapshot(one, done)),
    ),
  ]);
  return table(["Name", "Cluster", "Taken", "Status", ""], rows);
}

export function regions({ cluster, global_clusters, region }: View): HTMLElement {
  const members = global_clusters
    .map((global) => global.GlobalClusterMembers)
    .find((all) => all.some((one) => one.DBClusterArn === cluster.DBClusterArn));
  if (!members) return note(`Only in ${region}. The cluster is not part of a global database.`);
  const rows = members.map(({ DBClusterArn, IsWriter, SynchronizationStatus }) => {
    const [, , , own, , , name] = DBClusterArn.split(":");
    return [h("strong", {}, own ?? ""), name ?? "", IsWriter ? "Primary" : "Secondary", badge(SynchronizationStatus)];
  });
  return table(["Region", "Cluster", "Role", "Replication"], rows);
}

export function events({ events }: View): HTMLElement {
  if (events.length === 0) return note("No events yet.");
  const items = events.map(({ Date: date, SourceIdentifier, Message, EventCategories }) =>
    h(
      "li",
      { class: EventCategories.includes("failure") ? "bad" : EventCategories.includes("failover") ? "busy" : "idle" },
      h("span", { class: "note" }, h("time", { datetime: date }, moment(date)), ` · ${SourceIdentifier}`),
      h("span", {}, Message),
    ),
  );
  return h("ol", {}, ...items.reverse());
}
