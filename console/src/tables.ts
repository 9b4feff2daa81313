// The lists of instances, regions and events.

import { badge, h, note, table } from "./dom";
import { address, moment, number } from "./format";
import type { View } from "./view";

export function instances({ members }: View): HTMLElement {
  if (members.length === 0) return note("The cluster has no instance. The first one becomes its writer.");
  const rows = members.map((one) => [
    h("strong", {}, one.DBInstanceIdentifier),
    one.isWriter ? "Writer" : "Replica",
    one.AvailabilityZone ?? "–",
    badge(one.DBInstanceStatus),
    h("code", {}, address(one.Endpoint?.Address, one.Endpoint?.Port)),
    one.isWriter || one.lagMs === undefined ? "–" : `${number(one.lagMs)} ms`,
  ]);
  return table(["Name", "Role", "Zone", "Status", "Address", "Lag"], rows);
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
