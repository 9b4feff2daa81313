// A cluster's connection strings, to copy.

import { open } from "../dialog";
import { button, field, h } from "../dom";
import { address } from "../format";
import type { View } from "../view";

function copyable(label: string, value: string): HTMLElement {
  const input = h("input", { value, readonly: "" });
  // A page that came over plain HTTP from another host has no clipboard.
  const write = async () => navigator.clipboard.writeText(value);
  const copy = button("Copy", () => {
    input.select();
    write().then(
      () => (copy.textContent = "Copied"),
      () => (copy.textContent = "Press Ctrl+C"),
    );
  });
  return h("div", { class: "copyable" }, field(label, input), copy);
}

export function connect({ cluster, reader }: View): void {
  const [scheme, database] = cluster.Engine.endsWith("mysql") ? ["mysql", ""] : ["postgresql", "postgres"];
  const url = (at: string) => `${scheme}://${encodeURIComponent(cluster.MasterUsername)}@${at}/${encodeURIComponent(cluster.DatabaseName ?? database)}`;
  const dialog = open(
    h(
      "form",
      { method: "dialog" },
      h("h2", { id: "dialog-title" }, `Connect to ${cluster.DBClusterIdentifier}`),
      h("p", {}, cluster.Endpoint ? "These follow a failover. Add the master user's password." : "The cluster has no endpoint yet."),
      cluster.Endpoint && copyable("Writer", url(address(cluster.Endpoint, cluster.Port))),
      reader && copyable("Readers", url(reader)),
      h("div", { class: "actions" }, button("Close", () => dialog.close())),
    ),
  );
}
