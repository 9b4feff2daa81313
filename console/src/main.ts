// Starts the console: the sign-in form, then the page, refreshed once a second while it is visible.

import { SignedOut, hasSession, overview, setSession } from "./api";
import { reason } from "./format";
import { Page } from "./page";
import { CLUSTER_HISTORY_SECONDS, periodSeconds } from "./period";
import { fragment } from "./route";
import { askToSignIn } from "./sign-in";

const REFRESH_MS = 1000;

/** Takes the token of a sign-in link out of the address bar. */
function acceptLink(): void {
  const token = fragment("token");
  if (token === null) return;
  setSession(token);
  history.replaceState(null, "", location.pathname);
}

/** Resolves after the refresh period, or as soon as another page is chosen. */
function pause(): Promise<void> {
  return new Promise((resolve) => {
    const end = () => {
      clearTimeout(timer);
      removeEventListener("hashchange", end);
      resolve();
    };
    const timer = setTimeout(end, REFRESH_MS);
    addEventListener("hashchange", end);
  });
}

/** Shows the page until the session ends, and returns why it did. */
async function watch(): Promise<string> {
  const page = new Page();
  try {
    for (; hasSession(); await pause()) {
      if (document.hidden) continue;
      try {
        const cluster = fragment("cluster") ?? "";
        page.show(await overview(cluster, periodSeconds(CLUSTER_HISTORY_SECONDS)), cluster);
      } catch (error) {
        if (error instanceof SignedOut) return error.message;
        page.showProblem(reason(error));
      }
    }
    return "";
  } finally {
    page.close();
  }
}

acceptLink();
addEventListener("hashchange", () => {
  if (fragment("token") !== null) location.reload();
});
for (let message = ""; ; message = await watch()) {
  if (message) setSession(null);
  if (!hasSession()) await askToSignIn(message);
}
