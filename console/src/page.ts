// The page's layout. It is built once; every overview updates its parts in place.

import { type Overview, setSession } from "./api";
import { ACTIONS, type Action } from "./actions";
import { type Tone, badge, brand, button, card, h, note, toneOf, update } from "./dom";
import { address, bytes } from "./format";
import { Plots } from "./plots";
import { events, instances, regions } from "./tables";
import { drawTimeline } from "./timeline";
import { type View, select } from "./view";
import { quorum, repairs, zones } from "./zones";

const NOTICE_MS = 30_000;

export class Page {
  private view: View | undefined;
  private readonly plots = new Plots();
  private readonly problem = h("p", { class: "banner bad", role: "alert" });
  private readonly notice = h("p", { class: "banner good", role: "status" });
  private readonly parts = {
    region: h("p", { class: "note" }),
    clusters: h("ul"),
    key: h("p", { class: "note" }),
    title: h("div", { class: "title" }),
    facts: h("dl", { class: "facts" }),
    quorum: h("div", { class: "quorum", role: "status" }),
    zones: h("div", { class: "zones" }),
    repairs: h("div", { class: "repairs" }),
    instances: h("div"),
    regions: h("div"),
    timeline: h("div"),
    events: h("div", { class: "events", tabindex: "0", role: "group", "aria-label": "Recent events" }),
  };
  private readonly buttons = ACTIONS.map((action) => ({
    action,
    element: button(action.label, () => this.press(action)),
  }));
  private readonly empty = note("Loading…");
  private readonly content: HTMLElement;

  constructor() {
    const { parts } = this;
    const actions = h("div", { class: "actions" }, ...this.buttons.map(({ element }) => element));
    this.content = h(
      "div",
      { class: "content", hidden: "" },
      h("header", {}, parts.title, actions, parts.facts),
      card("Zones", parts.quorum, parts.zones, parts.repairs),
      this.plots.element,
      h(
        "div",
        { class: "columns" },
        h("div", { class: "content" }, card("Instances", parts.instances), card("Restorable", parts.timeline), card("Regions", parts.regions)),
        card("Events", parts.events),
      ),
    );
    const main = h("main", { tabindex: "-1" }, this.problem, this.notice, this.empty, this.content);
    const signOut = button("Sign out", () => {
      setSession(null);
      location.reload();
    });
    document.body.replaceChildren(
      button("Skip to content", () => main.focus(), "skip"),
      h("nav", { "aria-label": "Clusters" }, brand(), parts.region, h("h2", {}, "Clusters"), parts.clusters, h("footer", {}, parts.key, signOut)),
      main,
    );
  }

  /** A button that cannot be used stays focusable, and says why when it is pressed. */
  private press(action: Action): void {
    if (!this.view) return;
    const obstacle = obstacleOf(action, this.view);
    if (obstacle !== null) return this.notify(`${obstacle}.`, "busy");
    update(this.notice);
    action.open(this.view, (message) => this.notify(message, "good"));
  }

  private notify(message: string, tone: Tone): void {
    this.notice.className = `banner ${tone}`;
    update(this.notice, message);
    setTimeout(() => {
      if (this.notice.textContent === message) update(this.notice);
    }, NOTICE_MS);
  }

  /** What was last seen stays, but no longer claims a status. */
  showProblem(message: string): void {
    update(this.problem, `Not up to date: ${message}. Retrying.`);
    if (this.view) {
      const unknown = <T>(one: T) => ({ ...one, Status: "unknown", DBInstanceStatus: "unknown" });
      const view = { ...this.view, clusters: this.view.clusters.map(unknown), members: this.view.members.map(unknown) };
      update(this.parts.clusters, ...clusterLinks(view));
      update(this.parts.title, h("h1", {}, view.cluster.DBClusterIdentifier), badge("unknown"));
      update(this.parts.quorum, note("The state of the copies is unknown."));
      update(this.parts.zones);
      update(this.parts.instances, instances(view));
    }
    this.content.classList.add("stale");
  }

  show(overview: Overview): void {
    const { parts } = this;
    const view = select(overview);
    if (view?.selected !== this.view?.selected) update(this.notice);
    this.view = view;
    update(this.problem);
    update(parts.region, `Region ${overview.region}`);
    update(parts.key, `Key ${overview.key.name}${overview.key.read_only ? " (read-only)" : ""}`);
    update(parts.clusters, ...clusterLinks(overview));
    update(this.empty, "There is no cluster yet. Create one with sixfold cluster create.");
    this.content.classList.remove("stale");
    this.content.hidden = !view;
    this.empty.hidden = Boolean(view);
    if (!view) return;

    const { cluster } = view;
    document.title = `${cluster.DBClusterIdentifier} · Sixfold`;
    update(
      parts.title,
      h("h1", {}, cluster.DBClusterIdentifier),
      badge(cluster.Status),
      ...cluster.TagList.map((tag) => h("span", { class: "tag" }, `${tag.Key}: ${tag.Value}`)),
      ...cluster.StatusInfos.filter((info) => !info.Normal).map((info) => h("p", { class: "problem" }, info.Message)),
    );
    update(parts.facts, ...facts(view));
    update(parts.quorum, ...quorum(view));
    update(parts.zones, ...zones(view));
    update(parts.repairs, ...repairs(view));
    update(parts.instances, instances(view));
    update(parts.regions, regions(view));
    update(parts.events, events(view));
    drawTimeline(parts.timeline, view);
    this.plots.show(view);
    for (const { action, element } of this.buttons) {
      const obstacle = obstacleOf(action, view);
      element.ariaDisabled = String(obstacle !== null);
      element.title = obstacle ?? "";
    }
  }

  close(): void {
    this.plots.close();
  }
}

function obstacleOf(action: Action, view: View): string | null {
  return view.key.read_only ? "This key is read-only" : action.obstacle(view);
}

function clusterLinks({ clusters, selected }: Overview): HTMLElement[] {
  return clusters.map(({ DBClusterIdentifier: name, Status: status }) => {
    const link = h(
      "a",
      { href: `#cluster=${encodeURIComponent(name)}`, "aria-current": name === selected ? "page" : "false" },
      h("span", { class: `dot ${toneOf(status)}`, role: "img", "aria-label": status }),
      h("span", {}, name),
    );
    return h("li", {}, link);
  });
}

function facts({ cluster, reader, storage }: View): HTMLElement[] {
  const all: [string, string][] = [
    ["Engine", `${cluster.Engine} ${cluster.EngineVersion}`],
    ["Writer endpoint", address(cluster.Endpoint, cluster.Port)],
    ["Reader endpoint", reader ?? "–"],
    ["Size", typeof storage?.live_bytes === "number" ? bytes(storage.live_bytes) : "–"],
    ["Durable LSN", storage?.durable_lsn ?? "–"],
    ["Epoch", storage ? String(storage.epoch) : "–"],
  ];
  return all.map(([name, value]) => h("div", {}, h("dt", {}, name), h("dd", {}, value)));
}
