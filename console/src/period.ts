// The period that plots cover. It is kept in the address bar, and all tabs share it.

import { choice } from "./dialog";
import { field } from "./dom";
import { moment } from "./format";
import { fragment, setPeriod } from "./route";

/** How long the API server keeps a cluster's measurements, and an instance its samples. */
export const [CLUSTER_HISTORY_SECONDS, INSTANCE_HISTORY_SECONDS] = [86_400, 604_800];
const DEFAULT_SECONDS = 300;
const PERIODS: [seconds: number, label: string][] = [[DEFAULT_SECONDS, "5 minutes"], [3600, "1 hour"], [21_600, "6 hours"], [86_400, "24 hours"], [604_800, "7 days"]];

/** The longest period on offer that exceeds neither the address bar's nor the history. */
export function periodSeconds(historySeconds: number): number {
  const most = Math.min(Number(fragment("period")), historySeconds);
  return PERIODS.filter(([seconds]) => seconds <= most).at(-1)?.[0] ?? DEFAULT_SECONDS;
}

/** What to say of a period whose first point, at this time, is not at its start. */
export function shortHistory(firstSeconds: number | undefined): string {
  return firstSeconds === undefined ? "This period has no history." : `This period has no history before ${moment(firstSeconds * 1000)} UTC.`;
}

export class PeriodChoice {
  readonly element: HTMLElement;
  private readonly select: HTMLSelectElement;

  constructor(private readonly historySeconds: number) {
    this.select = choice(PERIODS.filter(([seconds]) => seconds <= historySeconds).map(([seconds, label]) => [String(seconds), label]));
    this.select.addEventListener("change", () => setPeriod(this.select.value));
    this.element = field("Period", this.select);
  }

  get seconds(): number {
    return Number(this.select.value);
  }

  /** Takes the address bar's period, and returns whether that is a change. */
  follow(): boolean {
    const wanted = periodSeconds(this.historySeconds);
    if (wanted === this.seconds) return false;
    this.select.value = String(wanted);
    return true;
  }
}
