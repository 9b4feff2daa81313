// Plots of commits, commit latency and replica lag.

import type { Sample } from "./api";
import { h, update } from "./dom";
import { duration } from "./format";
import { CLUSTER_HISTORY_SECONDS, PeriodChoice, shortHistory } from "./period";
import { type Line, Plot, type Span } from "./plot";
import type { View } from "./view";

/** A measurement is late by up to this while nodes do not answer. */
const LATE_SECONDS = 5;

/** Puts an empty sample into each gap, so that no line crosses it. */
function withGaps(samples: Sample[], stepSeconds: number): Sample[] {
  return samples.flatMap((sample, index) => {
    const due = sample.time + stepSeconds;
    const isGap = (samples[index + 1]?.time ?? due) > due + LATE_SECONDS;
    return isGap ? [sample, { time: due, commits: null, median_ms: null, p99_ms: null, lag_ms: {} }] : [sample];
  });
}

function coverage({ samples, step_seconds }: View, [start]: Span, hasGaps: boolean): string {
  const first = samples[0]?.time;
  const isShort = first === undefined || first > start + step_seconds + LATE_SECONDS;
  const sentences = [
    isShort ? shortHistory(first) : hasGaps && "This period's history has gaps.",
    (isShort || hasGaps) && "A cluster is measured only while a console shows it.",
    step_seconds > 1 && `Each point covers ${duration(step_seconds)}, with the peak of the 99th percentile and of the lag.`,
  ];
  return sentences.filter(Boolean).join(" ");
}

export class Plots {
  private readonly period = new PeriodChoice(CLUSTER_HISTORY_SECONDS);
  private readonly coverage = h("p", { class: "note" });
  private readonly commits = new Plot("Commits", "/s");
  private readonly latency = new Plot("Commit latency", "ms");
  private readonly lag = new Plot("Replica lag", "ms");
  readonly element = h(
    "div",
    { class: "content" },
    h("div", { class: "toolbar" }, this.period.element, this.coverage),
    h("div", { class: "plots" }, this.commits.element, this.latency.element, this.lag.element),
  );

  show(view: View): void {
    const { latest } = view;
    const samples = withGaps(view.samples, view.step_seconds);
    const end = Math.max(Date.parse(view.now) / 1000, latest?.time ?? 0);
    const span: Span = [end - view.seconds, end];
    this.period.follow();
    update(this.coverage, coverage(view, span, samples.length > view.samples.length));
    this.commits.show(samples, [{ label: "transactions", value: (sample) => sample.commits }], latest?.commits, span);
    const percentiles: Line<Sample>[] = [
      { label: "median", value: (sample) => sample.median_ms },
      { label: "99th percentile", value: (sample) => sample.p99_ms },
    ];
    this.latency.show(samples, percentiles, latest?.median_ms, span);
    const replicas = [...new Set(samples.flatMap((sample) => Object.keys(sample.lag_ms)))].sort();
    const lagOf = (label: string): Line<Sample> => ({
      label,
      value: ({ lag_ms }) => (Object.hasOwn(lag_ms, label) ? (lag_ms[label] ?? null) : null),
    });
    const lags = Object.values(latest?.lag_ms ?? {});
    const lines = replicas.length > 0 ? replicas.map(lagOf) : [lagOf("no replica")];
    this.lag.show(samples, lines, lags.length > 0 ? Math.max(...lags) : null, span);
  }

  close(): void {
    for (const plot of [this.commits, this.latency, this.lag]) plot.close();
  }
}
