// The dialog that confirms an action. Nothing is sent before its form is submitted.

import { type Child, button, h } from "./dom";
import { reason } from "./format";

export interface Confirmation {
  title: string;
  /** What will happen. */
  effect: string;
  fields: Child[];
  verb: string;
  /** Whether it interrupts the database's clients. */
  disruptive?: boolean;
  /** Returns the message to show afterwards. */
  run: () => Promise<string>;
}

export function confirm({ title, effect, fields, verb, disruptive, run }: Confirmation, done: (message: string) => void): void {
  const problem = h("p", { class: "problem", role: "alert" });
  const submit = h("button", { class: disruptive ? "danger" : "primary" }, verb);
  const cancel = button("Cancel", () => dialog.close());
  const form = h("form", {}, h("h2", { id: "dialog-title" }, title), h("p", {}, effect), ...fields, problem, h("div", { class: "actions" }, cancel, submit));
  const dialog = h("dialog", { "aria-labelledby": "dialog-title" }, form);
  let running = false;
  dialog.addEventListener("close", () => dialog.remove());
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    if (running) return;
    running = true;
    problem.textContent = "";
    submit.setAttribute("aria-busy", "true");
    run().then(
      (message) => {
        dialog.close();
        done(message);
      },
      (error: unknown) => {
        running = false;
        submit.removeAttribute("aria-busy");
        problem.textContent = reason(error);
      },
    );
  });
  document.body.append(dialog);
  dialog.showModal();
  if (disruptive) cancel.focus();
}

export function choice(options: [value: string, label: string][]): HTMLSelectElement {
  return h("select", {}, ...options.map(([value, label]) => h("option", { value }, label)));
}

/** An input with the first free name of the form `stem-N`. */
export function nameInput(stem: string, taken: string[]): HTMLInputElement {
  return h("input", { value: freeName(stem, taken), required: "", maxlength: "63", spellcheck: "false" });
}

export function freeName(stem: string, taken: string[]): string {
  for (let number = 1; ; number++) {
    const name = `${stem.slice(0, 58).replace(/-+$/, "")}-${number}`;
    if (!taken.includes(name)) return name;
  }
}
