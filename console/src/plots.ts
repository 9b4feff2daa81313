// Plots of commits, commit latency and replica lag.

import type { Sample } from "./api";
import { h } from "./dom";
import { type Line, Plot } from "./plot";
import type { View } from "./view";

export class Plots {
  private readonly commits = new Plot("Commits", "/s");
  private readonly latency = new Plot("Commit latency", "ms");
  private readonly lag = new Plot("Replica lag", "ms");
  readonly element = h("div", { class: "plots" }, this.commits.element, this.latency.element, this.lag.element);

  show({ samples }: View): void {
    const last = samples.at(-1);
    this.commits.show(samples, [{ label: "transactions", value: (sample) => sample.commits }], last?.commits);
    const percentiles: Line<Sample>[] = [
      { label: "median", value: (sample) => sample.median_ms },
      { label: "99th percentile", value: (sample) => sample.p99_ms },
    ];
    this.latency.show(samples, percentiles, last?.median_ms);
    const replicas = [...new Set(samples.flatMap((sample) => Object.keys(sample.lag_ms)))].sort();
    const lagOf = (label: string): Line<Sample> => ({
      label,
      value: ({ lag_ms }) => (Object.hasOwn(lag_ms, label) ? (lag_ms[label] ?? null) : null),
    });
    const lags = Object.values(last?.lag_ms ?? {});
    const lines = replicas.length > 0 ? replicas.map(lagOf) : [lagOf("no replica")];
    this.lag.show(samples, lines, lags.length > 0 ? Math.max(...lags) : null);
  }

  close(): void {
    for (const plot of [this.commits, this.latency, this.lag]) plot.close();
  }
}
