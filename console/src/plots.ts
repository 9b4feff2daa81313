// Plots of commits, commit latency and replica lag.

import uPlot from "uplot";
import type { Sample } from "./api";
import { card, h, update } from "./dom";
import { number } from "./format";
import type { View } from "./view";

const HEIGHT = 130;
const SECONDS_MIN = 60;
/** Readable on both the light and the dark background. */
const COLOURS = ["#5273f0", "#d9822b", "#17a389", "#b05fd6", "#d6527c"];
const AXIS = { stroke: "#7b8499", font: "11px system-ui, sans-serif", ticks: { show: false } };

interface Line {
  label: string;
  value: (sample: Sample) => number | null;
}

/** The samples without a neighbour, which no line would show. */
function isolated(chart: uPlot, series: number): number[] | null {
  const values = Array.from(chart.data[series] ?? [], (value) => typeof value === "number");
  const alone = values.flatMap((has, index) => (has && !values[index - 1] && !values[index + 1] ? [index] : []));
  return alone.length > 0 ? alone : null;
}

class Plot {
  readonly element: HTMLElement;
  private readonly headline = h("p", { class: "headline" });
  private readonly area = h("div", { class: "plot" });
  private readonly observer = new ResizeObserver(() => this.chart?.setSize(this.size()));
  private chart: uPlot | undefined;
  private labels = "";

  constructor(
    title: string,
    private readonly unit: string,
  ) {
    this.element = card(title, this.headline, this.area);
    this.observer.observe(this.area);
  }

  show(samples: Sample[], lines: Line[], headline: number | null | undefined): void {
    update(this.headline, typeof headline === "number" ? `${number(headline)} ${this.unit}` : "–");
    const data: uPlot.AlignedData = [samples.map(({ time }) => time), ...lines.map(({ value }) => samples.map(value))];
    const labels = lines.map(({ label }) => label).join();
    if (this.chart && labels === this.labels) return this.chart.setData(data);
    this.chart?.destroy();
    this.labels = labels;
    this.chart = new uPlot(this.options(lines), data, this.area);
  }

  close(): void {
    this.observer.disconnect();
    this.chart?.destroy();
  }

  private size(): { width: number; height: number } {
    return { width: this.area.clientWidth, height: HEIGHT };
  }

  private options(lines: Line[]): uPlot.Options {
    const clock = (seconds: number) => new Date(seconds * 1000).toISOString().slice(11, 19);
    const series = lines.map(({ label }, index): uPlot.Series => {
      const stroke = COLOURS[index % COLOURS.length];
      const value = (_: uPlot, raw: number | null) => (raw === null ? "" : `${number(raw)} ${this.unit}`);
      return { label, stroke, fill: index === 0 ? `${stroke}22` : undefined, width: 1.5, points: { show: false, filter: isolated, size: 4, fill: stroke }, value };
    });
    return {
      ...this.size(),
      padding: [8, 28, 0, 0],
      cursor: { y: false, drag: { x: false, y: false } },
      scales: {
        x: { range: (_, min, max) => [Math.min(min, max - SECONDS_MIN), max] },
        y: { range: (_, __, max) => [0, max > 0 ? max * 1.15 : 1] },
      },
      axes: [
        { ...AXIS, size: 24, space: 75, grid: { show: false }, values: (_, ticks) => ticks.map(clock) },
        { ...AXIS, size: 44, space: 22, grid: { stroke: "#7b849926", width: 1 }, values: (_, ticks) => ticks.map(number) },
      ],
      series: [{ label: "Time" }, ...series],
    };
  }
}

export class Plots {
  private readonly commits = new Plot("Commits", "/s");
  private readonly latency = new Plot("Commit latency", "ms");
  private readonly lag = new Plot("Replica lag", "ms");
  readonly element = h("div", { class: "plots" }, this.commits.element, this.latency.element, this.lag.element);

  show({ samples }: View): void {
    const last = samples.at(-1);
    this.commits.show(samples, [{ label: "transactions", value: (sample) => sample.commits }], last?.commits);
    const percentiles: Line[] = [
      { label: "median", value: (sample) => sample.median_ms },
      { label: "99th percentile", value: (sample) => sample.p99_ms },
    ];
    this.latency.show(samples, percentiles, last?.median_ms);
    const replicas = [...new Set(samples.flatMap((sample) => Object.keys(sample.lag_ms)))].sort();
    const lagOf = (label: string): Line => ({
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
