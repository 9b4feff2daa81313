// The dialog that confirms an action. Nothing is sent before its form is submitted.

import { type Child, button, field, h } from "./dom";
import { reason } from "./format";

export interface Confirmation {
  title: string;
  /** What will happen. */
  effect: string;
  fields: Child[];
  verb: string;
  /** Whether it interrupts the database's clients. */
  disruptive?: boolean;
  /** Returns the message to show afterwards. `closed` aborts when the dialog closes. */
  run: (closed: AbortSignal) => Promise<string>;
}

export type Done = (message: string) => void;

export function confirm({ title, effect, fields, verb, disruptive, run }: Confirmation, done: Done): void {
  const problem = h("p", { class: "problem", role: "alert" });
  const submit = h("button", { class: disruptive ? "danger" : "primary" }, verb);
  const cancel = button("Cancel", () => dialog.close());
  const form = h("form", {}, h("h2", { id: "dialog-title" }, title), h("p", {}, effect), ...fields, problem, h("div", { class: "actions" }, cancel, submit));
  const dialog = open(form);
  const closed = new AbortController();
  dialog.addEventListener("close", () => closed.abort());
  let running = false;
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    if (running) return;
    running = true;
    problem.textContent = "";
    submit.setAttribute("aria-busy", "true");
    run(closed.signal).then(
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
  if (disruptive) cancel.focus();
}

/** The form's title has the id `dialog-title`. */
export function open(form: HTMLFormElement): HTMLDialogElement {
  const dialog = h("dialog", { "aria-labelledby": "dialog-title" }, form);
  dialog.addEventListener("close", () => dialog.remove());
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}

/** Runs a deletion only once the name has been typed. */
export function confirmDeletion(name: string, { effect, fields, run }: Pick<Confirmation, "effect" | "fields" | "run">, done: Done): void {
  const typed = h("input", { autocomplete: "off", spellcheck: "false" });
  const checked = (closed: AbortSignal) => (typed.value.trim() === name ? run(closed) : Promise.reject(new Error("The name does not match. Nothing was deleted.")));
  confirm({ title: `Delete ${name}`, effect, fields: [...fields, field(`Type ${name} to confirm`, typed)], verb: "Delete", disruptive: true, run: checked }, done);
  typed.focus();
}

export function checkbox(label: string, checked: boolean): { element: HTMLElement; input: HTMLInputElement } {
  const input = Object.assign(h("input", { type: "checkbox" }), { checked });
  return { element: h("label", { class: "check" }, input, label), input };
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
