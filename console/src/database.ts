// What an instance's sessions do: load by wait event, statements, locks and the server's figures.

import { type Insight, type Load, type Lock, type Point, type Session, type Statement, insight } from "./api";
import { choice } from "./dialog";
import { badge, card, field, h, note, table, update } from "./dom";
import { duration, moment, number } from "./format";
import { INSTANCE_HISTORY_SECONDS, PeriodChoice, shortHistory } from "./period";
import { type Line, Plot } from "./plot";
import { Source } from "./source";
import type { View } from "./view";

const [STATEMENTS_SHOWN, LOCKS_SHOWN] = [10, 3];
/** Always in the plot, from the bottom up. The heaviest other waits follow them. */
const OWN_WAITS = new Map([["CPU", "#17a389"], ["Storage:Read", "#58b6e8"], ["Storage:CommitQuorum", "#5273f0"]]);
const COLOURS = ["#d6527c", "#d9822b", "#b05fd6", "#c2ac2f"];
const REST_COLOUR = "#9aa3b5";

const total = (load: Load) => Object.values(load).reduce((sum, value) => sum + value, 0);
const heaviest = (load: Load) => Object.entries(load).sort((a, b) => b[1] - a[1]).map(([wait]) => wait);

export class DatabaseTab {
  private readonly period = new PeriodChoice(INSTANCE_HISTORY_SECONDS);
  private readonly coverage = h("p", { class: "note" });
  private readonly order = choice([["load", "Load"], ["longest", "Longest run"]]);
  private readonly load = new Plot("Load by wait event", "on average", true);
  private readonly figures = [
    ["connections", new Plot("Connections", ""), "open"],
    ["cpu_percent", new Plot("CPU", "%"), "of its cores"],
    ["cache_hit_percent", new Plot("Cache hits", "%"), "in the server's buffers"],
    ["transaction_id_age", new Plot("Transaction ID age", ""), "oldest not frozen"],
  ] as const;
  private readonly lists = h("div", { class: "content" });
  private readonly source = new Source(
    [this.period.element, field("Statements by", this.order)],
    h("div", { class: "content" }, this.coverage, this.load.element, h("div", { class: "plots small" }, ...this.figures.map(([, plot]) => plot.element)), this.lists),
    {
      ask: (instance) => insight(instance, this.period.seconds),
      show: (answer) => this.draw(answer),
      // A longer period takes the instance more reading, and changes less.
      pauseMs: () => Math.min(Math.max(this.period.seconds, 1000), 60_000),
    },
  );
  readonly element = this.source.element;

  show(view: View): void {
    this.source.follow(view, this.period.follow());
  }

  private draw(answer: Insight): void {
    const { load, step_seconds } = answer;
    // The period begins within its first step, which may therefore be empty.
    const first = answer.points.findIndex((point) => point.load);
    update(this.coverage, (first < 0 || first > 1) && shortHistory(answer.points[first]?.time));
    // A bar reaches back from its point.
    const points = answer.points.map((point) => ({ ...point, time: point.time + step_seconds }));
    this.load.show(points, waitLines(load), total(load));
    for (const [name, plot, label] of this.figures) {
      const known = points.flatMap((point) => point[name] ?? []);
      plot.element.hidden = name === "transaction_id_age" && known.length === 0;
      const limit = name === "connections" && points.flatMap((point) => point.connections_max ?? []).at(-1);
      plot.show(points, [{ label: limit ? `at most ${limit}` : label, value: (point) => point[name] }], known.at(-1));
    }
    const weight = (one: Statement) => (this.order.value === "load" ? total(one.load) : one.longest_seconds);
    const top = answer.statements.sort((a, b) => weight(b) - weight(a)).slice(0, STATEMENTS_SHOWN);
    update(this.lists, card("Blocking locks", locks(answer)), card("Top statements", statements(top, total(load))));
  }

  close(): void {
    for (const plot of [this.load, ...this.figures.map(([, one]) => one)]) plot.close();
  }
}

/** From the top of the stack down. */
function waitLines(sum: Load): Line<Point>[] {
  const others = heaviest(sum).filter((wait) => !OWN_WAITS.has(wait));
  const line = (label: string, colour: string | undefined, waits = [label]): Line<Point> => ({
    label,
    colour,
    value: ({ load }) => load && waits.reduce((all, wait) => all + (load[wait] ?? 0), 0),
  });
  const named = others.splice(0, COLOURS.length).sort().map((wait, index) => line(wait, COLOURS[index]));
  const rest = others.length > 0 ? [line("Other", REST_COLOUR, others)] : [];
  return [...[...OWN_WAITS].map(([wait, colour]) => line(wait, colour)), ...named, ...rest].reverse();
}

function statements(top: Statement[], sum: number): HTMLElement {
  if (top.length === 0) return note("No statement was running at any sample in this period.");
  const rows = top.map(({ id, text, load, longest_seconds }) => [
    text === undefined ? note("A read-only key sees no statement text.") : h("code", { class: "sql", title: text }, text),
    h("span", { class: "share" }, h("progress", { value: String(total(load)), max: String(sum), "aria-label": "Share of the load" }), number(total(load))),
    heaviest(load)[0] ?? "–",
    h("span", { class: "share" }, duration(longest_seconds)),
    h("code", { class: "note" }, id),
  ]);
  return table(["Statement", "Load", "Main wait", "Longest run", "ID"], rows);
}

function session(one: Session | null): HTMLElement {
  if (!one) return note("Not a session, or not known");
  const who = `Session ${one.id}${one.is_idle ? ", idle" : ""} · ${one.client}`;
  return h("div", {}, h("code", { class: "sql", title: one.text ?? "" }, one.text ?? ""), note(who));
}

function locks({ blocked, locks }: Insight): HTMLElement {
  const isOver = (lock: Lock) => !blocked.some((now) => now.waiter.id === lock.waiter.id && now.holder?.id === lock.holder?.id);
  const row = (lock: Lock) => [
    isOver(lock) ? moment(lock.time * 1000) : badge("now", "bad"),
    session(lock.waiter),
    session(lock.holder),
    lock.wait,
    h("span", { class: "share" }, duration(lock.seconds)),
  ];
  const rows = [...blocked.sort((a, b) => b.seconds - a.seconds).slice(0, STATEMENTS_SHOWN), ...locks.filter((lock) => isOver(lock) && lock.seconds >= 1).slice(0, LOCKS_SHOWN)].map(row);
  return rows.length > 0 ? table(["When", "Waiting", "Blocked by", "Lock", "For"], rows) : note("No session waited as long as a second for a lock in this period.");
}
