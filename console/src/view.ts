// The selected cluster's share of an overview.

import type { Cluster, Instance, Overview, Snapshot } from "./api";
import { pendingReboots } from "./status";

export interface Member extends Instance {
  isWriter: boolean;
  isRebootPending: boolean;
  lagMs: number | undefined;
}

export interface View extends Overview {
  cluster: Cluster;
  members: Member[];
  ownSnapshots: Snapshot[];
}

export function select(overview: Overview): View | undefined {
  const { selected, clusters, instances, snapshots, latest } = overview;
  const cluster = clusters.find((one) => one.DBClusterIdentifier === selected);
  if (!cluster) return undefined;
  const writer = cluster.DBClusterMembers.find((one) => one.IsClusterWriter)?.DBInstanceIdentifier;
  const lags = new Map(Object.entries(latest?.lag_ms ?? {}));
  const pending = pendingReboots(cluster);
  const members = instances
    .filter((one) => one.DBClusterIdentifier === selected)
    .map((one) => ({ ...one, isWriter: one.DBInstanceIdentifier === writer, isRebootPending: pending.includes(one.DBInstanceIdentifier), lagMs: lags.get(one.DBInstanceIdentifier) }));
  const ownSnapshots = snapshots.filter((one) => one.DBClusterIdentifier === selected && one.Status === "available");
  return { ...overview, cluster, members, ownSnapshots };
}

export function zoneNames(view: View): string[] {
  const zones = [...view.nodes.map((node) => node.zone), ...view.members.map((one) => one.AvailabilityZone)];
  return [...new Set(zones.filter((zone) => zone !== null))].sort();
}

export const clusterNames = ({ clusters }: Overview): string[] => clusters.map((one) => one.DBClusterIdentifier);
export const instanceNames = ({ instances }: Overview): string[] => instances.map((one) => one.DBInstanceIdentifier);
export const allSnapshots = ({ snapshots, other_snapshots }: Overview): Snapshot[] => [...snapshots, ...other_snapshots];
export const snapshotNames = (overview: Overview): string[] => allSnapshots(overview).map((one) => one.DBClusterSnapshotIdentifier);
