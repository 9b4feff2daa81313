// A card with a plot over time.

import uPlot from "uplot";
import { card, h, update } from "./dom";
import { moment, number } from "./format";

const [HEIGHT, STACKED_HEIGHT] = [130, 200];
const DAY_SECONDS = 86_400;
const SECONDS_MIN = 60;
/** Seconds between the labels of the time axis. With uPlot's own, five minutes get only one. */
const TICKS = [10, 30, 60, 120, 300, 600, 1200, 1800, ...[1, 2, 3, 6, 8, 12, 24, 48, 96].map((hours) => hours * 3600)];
/** Readable on both the light and the dark background. */
const COLOURS = ["#5273f0", "#d9822b", "#17a389", "#b05fd6", "#d6527c"];
const COMPACT = new Intl.NumberFormat("en-US", { notation: "compact", maximumSignificantDigits: 3 });
const AXIS = { stroke: "#7b8499", font: "11px system-ui, sans-serif", ticks: { show: false } };

/** From and to, in seconds since 1970. */
export type Span = [number, number];

export interface Line<T> {
  label: string;
  colour?: string;
  value: (sample: T) => number | null | undefined;
}

/** The samples without a neighbour, which no line would show. */
function isolated(chart: uPlot, series: number): number[] | null {
  const values = Array.from(chart.data[series] ?? [], (value) => typeof value === "number");
  const alone = values.flatMap((has, index) => (has && !values[index - 1] && !values[index + 1] ? [index] : []));
  return alone.length > 0 ? alone : null;
}

export class Plot {
  readonly element: HTMLElement;
  private readonly headline = h("p", { class: "headline" });
  private readonly area = h("div", { class: "plot" });
  private readonly observer = new ResizeObserver(() => this.chart?.setSize(this.size()));
  private chart: uPlot | undefined;
  private labels = "";
  private span: Span | undefined;

  constructor(
    title: string,
    private readonly unit: string,
    /** Whether each line is a bar on top of those after it. */
    private readonly isStacked = false,
  ) {
    this.element = card(title, this.headline, this.area);
    this.observer.observe(this.area);
  }

  /** Without a span, the time axis fits the samples. */
  show<T extends { time: number }>(samples: T[], lines: Line<T>[], headline: number | null | undefined, span?: Span): void {
    this.span = span;
    update(this.headline, typeof headline === "number" ? `${headline < 10_000 ? number(headline) : COMPACT.format(headline)} ${this.unit}` : "–");
    const below = (sample: T, index: number) => (this.isStacked ? lines.slice(index + 1).reduce((sum, { value }) => sum + (value(sample) ?? 0), 0) : 0);
    const heights = ({ value }: Line<T>, index: number) =>
      samples.map((sample) => {
        const own = value(sample);
        return typeof own === "number" ? own + below(sample, index) : null;
      });
    const data: uPlot.AlignedData = [samples.map(({ time }) => time), ...lines.map(heights)];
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
    return { width: this.area.clientWidth, height: this.isStacked ? STACKED_HEIGHT : HEIGHT };
  }

  private options<T>(lines: Line<T>[]): uPlot.Options {
    const clock = (ticks: number[]) => {
      const [from, to] = (ticks.at(-1) ?? 0) - (ticks.at(0) ?? 0) > DAY_SECONDS ? [5, 16] : [11, 19];
      return ticks.map((seconds) => moment(seconds * 1000).slice(from, to));
    };
    const series = lines.map(({ label, colour }, index): uPlot.Series => {
      const stroke = colour ?? COLOURS[index % COLOURS.length];
      const below = (chart: uPlot, at: number | null) => (this.isStacked ? (chart.data[index + 2]?.[at ?? 0] ?? 0) : 0);
      const value = (chart: uPlot, raw: number | null, _: number, at: number | null) => (raw === null ? "" : `${number(raw - below(chart, at))} ${this.unit}`);
      if (this.isStacked) return { label, stroke, fill: stroke, width: 0, paths: uPlot.paths.bars?.({ size: [0.9, Infinity], align: -1 }), points: { show: false }, value };
      return { label, stroke, fill: index === 0 ? `${stroke}22` : undefined, width: 1.5, points: { show: false, filter: isolated, size: 4, fill: stroke }, value };
    });
    return {
      ...this.size(),
      padding: [8, 28, 0, 0],
      cursor: { y: false, drag: { x: false, y: false } },
      scales: {
        x: { range: (_, min, max) => this.span ?? [Math.min(min, max - SECONDS_MIN), max] },
        y: { range: (_, __, max) => [0, max > 0 ? max * 1.15 : 1] },
      },
      axes: [
        { ...AXIS, size: 24, space: 75, incrs: TICKS, grid: { show: false }, values: (_, ticks) => clock(ticks) },
        { ...AXIS, size: 44, space: 22, grid: { stroke: "#7b849926", width: 1 }, values: (_, ticks) => ticks.map((tick) => COMPACT.format(tick)) },
      ],
      series: [{ label: "Time" }, ...series],
    };
  }
}
