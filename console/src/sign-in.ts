// The sign-in form.

import { signIn } from "./api";
import { brand, field, h } from "./dom";
import { reason } from "./format";

/** Resolves once there is a session. */
export function askToSignIn(message: string): Promise<void> {
  const id = h("input", { name: "id", autocomplete: "username", spellcheck: "false", required: "" });
  const secret = h("input", { name: "secret", type: "password", autocomplete: "current-password", required: "" });
  const problem = h("p", { class: "problem", role: "alert" }, message);
  const form = h(
    "form",
    { class: "card" },
    brand(),
    h("h1", {}, "Sign in"),
    field("Access key ID", id),
    field("Secret access key", secret),
    problem,
    h("button", { class: "primary" }, "Sign in"),
    h(
      "p",
      { class: "note" },
      h("code", {}, "sixfold dev env"),
      " prints a local cluster's key. ",
      h("code", {}, "sixfold access-key create"),
      " makes a new one.",
    ),
  );
  document.title = "Sign in · Sixfold";
  document.body.replaceChildren(h("main", { class: "sign-in" }, form));
  id.focus();
  return new Promise((resolve) => {
    form.addEventListener("submit", (event) => {
      event.preventDefault();
      signIn(id.value.trim(), secret.value.trim()).then(resolve, (error: unknown) => {
        problem.textContent = reason(error);
      });
    });
  });
}
