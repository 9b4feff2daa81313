// What can be done from the console. Each action is a request to the RDS API.

import type { Overview } from "../api";
import type { Done } from "../dialog";
import { type Tone, button } from "../dom";
import type { View } from "../view";
import { deleteCluster, modifyCluster, startCluster, stopCluster } from "./clusters";
import { connect } from "./connect";
import { clone, restore, takeSnapshot } from "./copies";
import { addReplica, candidates, failOver } from "./instances";

export type Notify = (message: string, tone: Tone) => void;

/** Makes the button of an action that changes something. `obstacle` says why it cannot be done now. */
export type Offer = (label: string, open: (done: Done) => void, obstacle?: string | null) => HTMLElement;

/** A button that cannot be used stays focusable, and says why when it is pressed. */
export function offering({ key }: Overview, notify: Notify): Offer {
  return (label, open, own) => {
    const obstacle = key.read_only ? "This key is read-only" : (own ?? "");
    const element = button(label, () => {
      notify(obstacle && `${obstacle}.`, "busy");
      if (!obstacle) open((message) => notify(message, "good"));
    });
    return Object.assign(element, { ariaDisabled: String(obstacle !== ""), title: obstacle });
  };
}

export function clusterButtons(view: View, offer: Offer): HTMLElement[] {
  const status = view.cluster.Status;
  const unless = (...allowed: string[]) => (allowed.includes(status) ? null : `The cluster is ${status}`);
  const actions: [string, (view: View, done: Done) => void, string | null][] = [
    ["Modify", modifyCluster, null],
    ["Add replica", addReplica, unless("available", "storage-full")],
    ["Fail over", failOver, candidates(view).length > 0 ? null : "No replica is available"],
    ["Take snapshot", takeSnapshot, view.restorable ? unless("available", "backing-up", "stopped") : "Backup is off"],
    ["Clone", clone, view.storage ? null : "The volume does not exist yet"],
    ["Restore", restore, view.restorable?.length ? null : "Nothing can be restored"],
    status === "stopped" ? ["Start", startCluster, null] : ["Stop", stopCluster, unless("available")],
    ["Delete", deleteCluster, view.cluster.DeletionProtection ? "Turn off deletion protection first, with Modify" : null],
  ];
  return [button("Connect", () => connect(view), "primary"), ...actions.map(([label, open, obstacle]) => offer(label, (done) => open(view, done), obstacle))];
}
