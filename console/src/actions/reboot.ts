// Rebooting one instance, or in turn all that wait for it.

import { type Instance, call } from "../api";
import { type Done, confirm } from "../dialog";
import { h, update } from "../dom";
import { count } from "../format";
import type { Member, View } from "../view";
import { candidates } from "./instances";

const POLL_MS = 1000;
const SERVING = ["available", "storage-full"];
const ON_ITS_WAY = ["rebooting", "starting"];
/** States of an instance that a reboot would not help. */
const REFUSED = ["creating", "rebooting", "stopping", "stopped", "deleting", "renaming", "upgrading"];

export function rebootObstacle({ DBInstanceStatus: status }: Member): string | null {
  return REFUSED.includes(status) ? `The instance is ${status}` : null;
}

/** The instances that wait for a reboot and can have one, with the writer last. */
export function awaitingReboot({ members }: View): Member[] {
  return members.filter((one) => one.isRebootPending && !rebootObstacle(one)).sort((a, b) => Number(a.isWriter) - Number(b.isWriter));
}

async function request(DBInstanceIdentifier: string): Promise<string> {
  await call("RebootDBInstance", { DBInstanceIdentifier });
  return `Rebooting ${DBInstanceIdentifier}.`;
}

export function reboot(view: View, { DBInstanceIdentifier: name, isWriter, isRebootPending }: Member, done: Done): void {
  const effect = [
    "Its sessions are closed, and their open transactions roll back.",
    isWriter ? "It is the writer, so the cluster takes no writes until it is back. No acknowledged commit is lost." : "The writer keeps running, and new readers go to the other instances meanwhile.",
    isWriter && candidates(view).length > 0 && "For a shorter pause, fail over first.",
    isRebootPending && "It starts with its changed settings.",
  ];
  confirm({ title: `Reboot ${name}`, effect: effect.filter(Boolean).join(" "), fields: [], verb: "Reboot", disruptive: true, run: () => request(name) }, done);
}

async function untilServing(DBInstanceIdentifier: string, closed: AbortSignal): Promise<void> {
  for (;;) {
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
    const { DBInstances } = await call<{ DBInstances: Instance[] }>("DescribeDBInstances", { DBInstanceIdentifier });
    closed.throwIfAborted();
    const status = DBInstances[0]?.DBInstanceStatus ?? "unknown";
    if (SERVING.includes(status)) return;
    if (!ON_ITS_WAY.includes(status)) {
      const causes = DBInstances.flatMap((one) => one.StatusInfos.map((info) => info.Message));
      throw new Error([`${DBInstanceIdentifier} is ${status}, so the instances after it were not rebooted.`, ...causes].join(" "));
    }
  }
}

/** Each waits until the one before is back, so a setting that keeps a server from starting does not reach the writer. */
export function rebootPending(view: View, done: Done): void {
  const members = awaitingReboot(view);
  const left = members.map((one) => one.DBInstanceIdentifier);
  const progress = h("p", { class: "banner busy", role: "status" });
  const run = async (closed: AbortSignal) => {
    try {
      for (;;) {
        const [name = "", next] = left;
        const message = await request(name);
        if (!next) return message;
        update(progress, `${message} ${next} is next.`);
        await untilServing(name, closed);
        left.shift();
      }
    } finally {
      update(progress);
    }
  };
  const writes = members.some((one) => one.isWriter) ? "The cluster takes no writes while the writer restarts." : "The writer keeps running.";
  const effect = `They restart one at a time, and the sessions of each are closed. ${writes} Keep this dialog open: closing it leaves the remaining instances as they are.`;
  const order = h("ol", {}, ...members.map((one) => h("li", {}, `${one.DBInstanceIdentifier} (${one.isWriter ? "writer" : "replica"})`)));
  confirm({ title: `Reboot ${count(members.length, "instance")}`, effect, fields: [order, progress], verb: "Reboot", disruptive: true, run }, done);
}
