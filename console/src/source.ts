// The choice of an instance, and requests to it that repeat while a tab is shown.

import { field, h, update } from "./dom";
import { reason } from "./format";
import type { View } from "./view";

/** Keeps the choice if it is still there, and otherwise takes the first. */
export function setOptions(select: HTMLSelectElement, options: [value: string, label: string][]): void {
  const chosen = options.find(([value]) => value === select.value) ?? options[0];
  update(select, ...options.map(([value, label]) => h("option", { value }, label)));
  if (chosen && select.value !== chosen[0]) select.value = chosen[0];
}

export class Source<T> {
  readonly element: HTMLElement;
  private readonly instance = h("select");
  private readonly problem = h("p", { class: "banner busy" });
  /** Only the latest request's answer is shown. */
  private latest = { instance: "", due: 0 };

  constructor(
    controls: HTMLElement[],
    private readonly content: HTMLElement,
    private readonly work: { ask: (instance: string) => Promise<T>; show: (answer: T) => void; pauseMs: () => number },
  ) {
    const bar = h("div", { class: "toolbar" }, field("Instance", this.instance), ...controls);
    bar.addEventListener("change", () => void this.refresh());
    this.element = h("div", { class: "content" }, bar, this.problem, content);
  }

  /** `isOutdated` asks again at once. */
  follow({ members }: View, isOutdated = false): void {
    const writerFirst = [...members].sort((a, b) => Number(b.isWriter) - Number(a.isWriter));
    setOptions(this.instance, writerFirst.map(({ DBInstanceIdentifier: name, isWriter }) => [name, `${name} (${isWriter ? "writer" : "replica"})`]));
    if (isOutdated || this.instance.value !== this.latest.instance || Date.now() >= this.latest.due) void this.refresh();
  }

  private async refresh(): Promise<void> {
    const request = { instance: this.instance.value, due: Infinity };
    if (request.instance !== this.latest.instance) this.content.hidden = true;
    this.latest = request;
    try {
      if (!request.instance) throw new Error("The cluster has no instance.");
      const answer = await this.work.ask(request.instance);
      if (this.latest !== request) return;
      update(this.problem);
      this.content.hidden = false;
      this.work.show(answer);
      request.due = Date.now() + this.work.pauseMs();
    } catch (error) {
      if (this.latest !== request) return;
      update(this.problem, reason(error));
      this.content.hidden = true;
      request.due = 0;
    }
  }
}
