// What goes with a cluster's state: a pending reboot, a running operation, and problems.

import type { Cluster, StatusInfo } from "./api";
import { type Child, badge, h } from "./dom";

const isOperation = (info: StatusInfo) => info.StatusType === "operation";

/** The instances whose changed settings wait for a reboot. */
export function pendingReboots({ Status, DBClusterMembers }: Cluster): string[] {
  if (Status === "unknown") return [];
  return DBClusterMembers.filter((one) => one.DBClusterParameterGroupStatus === "pending-reboot").map((one) => one.DBInstanceIdentifier);
}

export function rebootMark(): HTMLElement {
  return Object.assign(badge("pending reboot"), { title: "Changed settings take effect at the next reboot" });
}

export function badges(cluster: Cluster): Child[] {
  return [badge(cluster.Status), pendingReboots(cluster).length > 0 && rebootMark()];
}

/** All but an interrupted operation, which `operations` shows. */
export function problems({ StatusInfos }: Cluster): StatusInfo[] {
  return StatusInfos.filter((info) => !info.Normal && !isOperation(info));
}

/** The share of its steps that the cluster's operation has done. */
export function percentDone({ StatusInfos, PercentProgress }: Cluster): string | null {
  return StatusInfos.some(isOperation) ? (PercentProgress ?? null) : null;
}

export function operations(cluster: Cluster): HTMLElement[] {
  const percent = percentDone(cluster);
  return cluster.StatusInfos.filter(isOperation).map(({ Status, Normal, Message }) => {
    const name = Status ?? "operation";
    return h(
      "div",
      { class: Normal ? "operation" : "operation bad" },
      h("strong", {}, name),
      !Normal && badge("interrupted", "bad"),
      percent !== null && h("span", { class: "share" }, h("progress", { value: percent, max: "100", "aria-label": `Progress of the ${name}` }), `${percent}%`),
      h("p", {}, Message),
    );
  });
}
