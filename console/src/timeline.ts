// The moments that can be restored, with gaps and snapshots.

import { h, note, update } from "./dom";
import { count, moment } from "./format";
import type { View } from "./view";

export function drawTimeline(parent: HTMLElement, { restorable, ownSnapshots, now }: View): void {
  if (restorable === null) return update(parent, note("Backup is off. Clones work without it."));
  const intervals = restorable.map(([from, to]) => ({ from: Date.parse(from), to: Date.parse(to) }));
  const [first, last] = [intervals.at(0), intervals.at(-1)];
  if (!first || !last) return update(parent, note("Nothing can be restored until the first backup image is complete."));

  const snapshots = ownSnapshots.map((one) => ({ name: one.DBClusterSnapshotIdentifier, at: Date.parse(one.SnapshotCreateTime) }));
  const start = Math.min(first.from, ...snapshots.map(({ at }) => at));
  const length = Math.max(Date.parse(now), last.to, start + 1) - start;
  const marks = [
    ...intervals.map(({ from, to }) => ({ from, to, kind: "interval", title: `${moment(from)} to ${moment(to)}` })),
    ...snapshots.map(({ name, at }) => ({ from: at, to: at, kind: "snapshot", title: `Snapshot ${name}, ${moment(at)}` })),
  ];
  const label = marks.map(({ title }) => title).join("; ");
  const gaps = intervals.length === 1 ? "No gaps" : count(intervals.length - 1, "gap");
  update(
    parent,
    h("div", { class: "timeline", role: "img", "aria-label": label }, ...marks.map(({ kind, title }) => h("span", { class: kind, title }))),
    h(
      "div",
      { class: "ends note" },
      h("span", {}, `From ${moment(first.from)}`),
      h("span", { class: "summary" }, `${gaps}, ${count(snapshots.length, "snapshot")}`),
      h("span", {}, `to ${moment(last.to)} UTC`),
    ),
  );
  // The content security policy allows no style attributes, only properties.
  parent.querySelectorAll<HTMLElement>(".timeline > span").forEach((element, index) => {
    const { from, to } = marks[index] ?? first;
    element.style.left = `${(100 * (from - start)) / length}%`;
    element.style.width = `${(100 * (to - from)) / length}%`;
  });
}
