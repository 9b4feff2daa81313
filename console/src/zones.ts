// The zones with their instances and copies, the write quorum, and repairs.

import type { Copy, StorageNode } from "./api";
import { type Child, type Tone, badge, h, note, toneOf } from "./dom";
import { bytes, count } from "./format";
import { type Member, type View, zoneNames } from "./view";

const COPIES = 6;
const WRITE_QUORUM = 4;
/** Under load, copies always differ by the batches in flight. */
const BEHIND_BYTES_MIN = 1 << 20;

export function quorum({ storage }: View): Child[] {
  if (!storage) return [note("The volume does not exist yet.")];
  const healthy = storage.copies_min;
  const tone: Tone = healthy >= COPIES ? "good" : healthy >= WRITE_QUORUM ? "busy" : "bad";
  const pips = Array.from({ length: COPIES }, (_, index) => h("span", { class: index < healthy ? `pip ${tone}` : "pip" }));
  const effect = healthy >= WRITE_QUORUM ? "commits need 4" : "commits wait until there are 4";
  return [h("span", { class: "pips", "aria-hidden": "true" }, ...pips), h("strong", {}, `${healthy} of ${COPIES} copies`), h("span", { class: "note" }, effect)];
}

export function zones(view: View): Child[] {
  return zoneNames(view).map((zone) => {
    const nodes = view.nodes.filter((node) => node.zone === zone);
    const members = view.members.filter((one) => one.AvailabilityZone === zone);
    const isDown = nodes.length > 0 && nodes.every((node) => ["down", "failing"].includes(node.state));
    const copyOn = (node: StorageNode) => view.storage?.copies.find((copy) => copy.node === node.name);
    return h(
      "div",
      { class: isDown ? "zone down" : "zone", role: "group", "aria-label": `Zone ${zone}` },
      h("h3", {}, `Zone ${zone}`, isDown && badge("storage down", "bad")),
      h("div", { class: "members" }, ...(members.length > 0 ? members.map(member) : [h("div", { class: "member none" }, "No instance")])),
      h("div", { class: "nodes" }, ...nodes.map((node) => storageNode(node, copyOn(node)))),
    );
  });
}

function member({ DBInstanceIdentifier: name, DBInstanceStatus: status, isWriter }: Member): HTMLElement {
  return h(
    "div",
    { class: isWriter ? "member writer" : "member" },
    h("span", { class: `dot ${toneOf(status)}`, role: "img", "aria-label": status }),
    h("strong", {}, name),
    h("span", { class: "role" }, isWriter ? "Writer" : "Replica"),
  );
}

function copyState(node: StorageNode, copy: Copy | undefined): string {
  if (node.state !== "healthy") return node.state;
  if (!copy) return "no copy";
  if (copy.healthy < copy.segments) return "rebuilding";
  return copy.behind_bytes >= BEHIND_BYTES_MIN ? "catching up" : "healthy";
}

function storageNode(node: StorageNode, copy: Copy | undefined): HTMLElement {
  const state = copyState(node, copy);
  const held = copy ? `${copy.healthy} of ${count(copy.segments, "segment")}` : "–";
  return h(
    "div",
    { class: `node ${toneOf(state)}` },
    h("span", { class: "disk", "aria-hidden": "true" }),
    h("strong", {}, node.name),
    h("span", { class: "state" }, state),
    h("span", { class: "note" }, copy && state === "catching up" ? `${bytes(copy.behind_bytes)} behind` : held),
    node.problem !== null && h("span", { class: "note error" }, node.problem),
  );
}

export function repairs({ storage }: View): Child[] {
  if (!storage) return [];
  if (storage.repairs.length === 0) return [note(`${count(storage.groups, "protection group")}. No repair is running.`)];
  return storage.repairs.map(({ node, segments, replaces }) => {
    const purpose = replaces === null ? "" : `, to replace ${replaces}`;
    return h("p", {}, badge("repair"), ` ${node} is copying ${count(segments, "segment")} from its peers${purpose}.`);
  });
}
