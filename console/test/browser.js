// Drives the console of a running development cluster with Chromium: browser.js SIXFOLD DIR quick|full
// tests/tests/e2e/rds_api.rs starts the cluster.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import process from "node:process";
import { MARKUP, button, card, connection, instance, open, page, picture, press, programs, run, signIn, sql, stage } from "./page.js";

const [binary, directory, suite] = process.argv.slice(2);

/** @type {(...args: string[]) => string} */
const sixfold = (...args) => execFileSync(binary, [...args, "--dir", directory], { encoding: "utf8" });
const settings = JSON.parse(sixfold("dev", "env", "--json"));
const url = settings.AWS_ENDPOINT_URL;
const dialog = page.getByRole("dialog");

/** Runs the checks while `change` edits every overview on its way to the page.
 * @type {(change: (overview: any) => void, checks: () => Promise<void>) => Promise<void>} */
async function withOverview(change, checks) {
  await page.route("**/console/overview?*", async (route) => {
    const response = await route.fetch();
    const json = await response.json();
    if (response.ok()) change(json);
    await route.fulfill({ response, json });
  });
  await checks();
  await page.unrouteAll({ behavior: "wait" });
}

async function signInAndLoseAZone() {
  assert.equal((await page.request.get(`${url}/console/overview`)).status(), 401);
  await signIn(settings.AWS_ACCESS_KEY_ID, "wrong");
  await page.getByRole("alert").getByText("is wrong").waitFor();
  await stage("sign-in");
  await signIn(settings.AWS_ACCESS_KEY_ID, settings.AWS_SECRET_ACCESS_KEY);
  await open("main");
  await card("Zones").getByText("6 of 6 copies").waitFor();

  const token = await page.evaluate("sessionStorage.getItem('sixfold-token')");
  const data = {
    Action: "AddTagsToResource",
    ResourceName: `arn:aws:rds:${settings.AWS_REGION}:000000000000:cluster:main`,
    "Tags.Tag.1.Key": "note",
    "Tags.Tag.1.Value": MARKUP,
  };
  /** @type {(bearer: string, data: object) => Promise<number>} */
  const act = async (bearer, data) => (await page.request.post(`${url}/console/actions`, { data, headers: { Authorization: `Bearer ${bearer}` } })).status();
  assert.equal(await act(token.replace(".", ".1"), data), 401, "a token with another expiry");
  assert.equal(await act(token, data), 200);
  await page.getByText(MARKUP).waitFor();
  assert.equal(await page.locator("main img").count(), 0);
  assert.equal(await act(token, { Action: "RemoveTagsFromResource", ResourceName: data.ResourceName, "TagKeys.member.1": "note" }), 200);

  for (const node of ["c1", "c2"]) sixfold("dev", "kill", node);
  await page.getByRole("group", { name: "Zone c" }).getByText("storage down").waitFor();
  await card("Zones").getByText("4 of 6 copies").waitFor();
  await sql("create table t as select 1 n");
  for (const node of ["c1", "c2"]) sixfold("dev", "start", node);
  await card("Zones").getByText("6 of 6 copies").waitFor();
}

async function rebootForAParameter() {
  const [row, mark] = [card("Instances").getByRole("row", { name: "local-1" }), page.locator(".title").getByText("pending reboot")];
  sixfold("cluster", "modify", "main", "--set", "max_files_per_process=900");
  await row.getByText("pending reboot").waitFor();
  await mark.waitFor();
  await stage("pending-reboot");
  await row.getByRole("button", { name: "Reboot" }).press("Enter");
  await dialog.getByText("the cluster takes no writes until it is back").waitFor();
  await stage("reboot");
  await press("Reboot");
  await card("Events").getByText("DB instance is restarting").waitFor();
  await mark.waitFor({ state: "detached" });
  await instance("local-1", /Writer.*available/);
  assert.equal(await sql("show max_files_per_process"), "900");
  await row.locator(":focus").getByText("Reboot").waitFor();
}

async function chooseAPeriod() {
  const [period, short] = [page.getByLabel("Period"), page.getByText("This period has no history before")];
  await period.selectOption("24 hours");
  await page.getByText("Each point covers 4 min").waitFor();
  await page.reload();
  await short.waitFor();
  assert.equal(await period.inputValue(), "86400");
  await page.getByRole("link", { name: "Database" }).click();
  await card("Load by wait event").waitFor();
  assert.equal(await period.inputValue(), "86400");
  await Promise.all([page.waitForResponse(/insight.*seconds=604800/), period.selectOption("7 days")]);
  await short.waitFor();
  await page.getByRole("link", { name: "Overview" }).click();
  await card("Commits").waitFor();
  assert.equal(await period.inputValue(), "86400", "the longest that the API server keeps");
  await period.selectOption("5 minutes");

  const headers = { Authorization: `Bearer ${await page.evaluate("sessionStorage.getItem('sixfold-token')")}` };
  /** @type {(query: string) => Promise<import("playwright-core").APIResponse>} */
  const ask = (query) => page.request.get(`${url}/console/overview?${query}`, { headers });
  assert.equal((await (await ask("")).json()).step_seconds, 1);
  assert.equal((await ask("seconds=86401")).status(), 400);
}

/** A real operation may end between two refreshes, so these are put into the server's answers. */
async function followAnOperation() {
  const running = { StatusType: "operation", Normal: true, Status: "restore", Message: `step 2 of 4, copy the volume: ${MARKUP}` };
  let state = { StatusInfos: [running], PercentProgress: "25" };
  const [bar, header] = [page.getByRole("progressbar", { name: "Progress of the restore" }), page.locator("header")];
  await withOverview(
    (overview) => Object.assign(overview.clusters[0], state),
    async () => {
      await header.getByText(running.Message).waitFor();
      assert.equal(await bar.getAttribute("value"), "25");
      assert.equal(await page.locator("main img").count(), 0);
      await stage("operation");
      state = { StatusInfos: [{ ...running, Normal: false, Message: "run the command again to resume it" }], PercentProgress: "50" };
      await page.getByRole("link", { name: "Installation" }).click();
      await card("Clusters").getByRole("row", { name: /main.*restore interrupted.*50%.*to resume it/ }).waitFor();
      await stage("operation-interrupted");
      state = { StatusInfos: [{ StatusType: "cluster", Normal: false, Message: "the restore has failed" }], PercentProgress: undefined };
      await card("Clusters").getByText("the restore has failed").waitFor();
      assert.equal(await bar.count(), 0);
    },
  );
  await open("main");
}

async function seeTheInstallationsHealth() {
  await page.getByRole("link", { name: "Installation" }).click();
  await card("Doctor").getByText("was not made by sixfold init").waitFor();
  await card("Disk space").getByRole("row", { name: /^c2 .*% .* of / }).waitFor();
  await card("Backups").getByText(/^(Backup is off|running)/).waitFor();
  const zone = page.getByRole("group", { name: "Copies in zone c" });
  await zone.getByRole("img", { name: "copy of main: c1, healthy" }).waitFor();
  await card("Copies by zone").getByRole("img", { name: "writer of main" }).waitFor();
  sixfold("dev", "kill", "c1");
  await zone.getByRole("img", { name: "copy of main: c1, down" }).waitFor();

  // A development cluster has no host service, so the findings are put into the server's answers.
  const findings = [{ check: "nodes", level: "warning", message: `node c1 is silent: ${MARKUP}`, remedy: "bring its host back" }];
  await page.route("**/console/installation", async (route) => {
    const response = await route.fetch();
    const json = await response.json();
    if (response.ok()) json.whole.doctor = { state: "done", host: "host1", time: new Date().toISOString(), findings };
    await route.fulfill({ response, json });
  });
  await card("Doctor").getByRole("row", { name: /warning.*Fix: bring its host back/ }).getByText(MARKUP).waitFor();
  assert.equal(await page.locator("main img").count(), 0);
  await stage("health");
  await page.unrouteAll({ behavior: "wait" });
  sixfold("dev", "start", "c1");
  await open("main");
  await card("Zones").getByText("6 of 6 copies").waitFor();
}

/** @param {Record<string, string>} fields */
async function searchTheAuditTrail(fields) {
  for (const label of ["Text", "Cluster", "Who", "From (UTC)", "Until (UTC)"]) await page.getByRole("search").getByLabel(label).fill(fields[label] ?? "");
  await Promise.all([page.waitForResponse(/console\/audit/), button("Search").click()]);
}

async function findChangesInTheAuditTrail() {
  const [nothing, tagged] = [card("Changes").getByText("No entry matches"), card("Changes").getByText("AddTagsToResource").first()];
  await page.getByRole("link", { name: "Audit trail" }).click();
  await tagged.waitFor();
  assert.equal(await page.locator("main img").count(), 0, "the tag's value stays text");
  await stage("audit");
  for (const fields of [{ Text: MARKUP + MARKUP }, { Cluster: "other" }, { Who: "no such person" }, { "From (UTC)": "2999-01-01T00:00" }, { "Until (UTC)": "2001-01-01T00:00" }]) {
    await searchTheAuditTrail(fields);
    await nothing.waitFor();
    await searchTheAuditTrail({ Text: "addtags", Cluster: "main", Who: settings.AWS_ACCESS_KEY_ID, "From (UTC)": "2001-01-01T00:00" });
    await tagged.waitFor();
  }

  const { id, secret } = JSON.parse(sixfold("access-key", "create", "colleague", "--clusters", "other", "--level", "administer", "--json")).access_key;
  await press("Sign out");
  await signIn(id, secret);
  await nothing.waitFor();
  const [answer] = await Promise.all([page.waitForResponse(/console\/installation/), page.getByRole("link", { name: "Installation" }).click()]);
  assert.equal((await answer.json()).whole, null);
  assert.doesNotMatch(await answer.text(), /main/);
  await card("Backups").waitFor();
  for (const name of ["Doctor", "Disk space", "Copies by zone", "Storage nodes"]) assert.equal(await card(name).count(), 0, name);
  await press("Sign out");
  await signIn(settings.AWS_ACCESS_KEY_ID, settings.AWS_SECRET_ACCESS_KEY);
  await open("main");
}

async function rebootAllThatWait() {
  const rebooted = [];
  let isFailing = true;
  await page.route("**/console/actions", (route) => {
    const { Action, DBInstanceIdentifier } = route.request().postDataJSON();
    if (Action === "RebootDBInstance") rebooted.push(DBInstanceIdentifier);
    const failed = { DBInstances: [{ DBInstanceStatus: "failed", StatusInfos: [] }] };
    return isFailing && Action === "DescribeDBInstances" ? route.fulfill({ json: failed }) : route.continue();
  });
  sixfold("cluster", "modify", "main", "--set", "max_files_per_process=800");
  await button("Reboot all pending").press("Enter");
  await stage("reboot-all");
  await press("Reboot");
  await dialog.getByText("local-1 is failed, so the instances after it were not rebooted").waitFor();
  isFailing = false;
  await press("Reboot");
  await dialog.waitFor({ state: "detached" });
  await page.unrouteAll({ behavior: "wait" });
  assert.deepEqual(rebooted, ["local-1", "local-1", "main-2"], "the writer waits until the replica is back");
  await page.locator(".title").getByText("pending reboot").waitFor({ state: "detached" });
  await instance("main-2", /Writer.*available/);
  await instance("local-1", /Replica.*available/);
  assert.equal(await sql("show max_files_per_process"), "800");
}

async function loseTheQuorumAndTheControlPlane() {
  const [title, lost] = [page.locator(".title"), ["b2", "c1", "c2"]];
  for (const node of lost) sixfold("dev", "kill", node);
  await title.getByText("stalled").waitFor();
  await title.getByText("writes have stopped").waitFor();
  await card("Events").getByText("Writes have stopped").first().waitFor();
  await stage("stalled");
  sixfold("dev", "kill", "control");
  await page.getByRole("alert").getByText("control plane").waitFor();
  await title.getByText("unknown").waitFor();
  await stage("no-control-plane");
  for (const name of ["control", ...lost]) sixfold("dev", "start", name);
  await title.getByText("available").waitFor();
  await card("Events").getByText("Writes have resumed").waitFor();
}

async function addAReplicaAndFailOver() {
  await press("Fail over", true);
  await page.getByText("No replica is available.").waitFor();
  await press("Add replica");
  await page.keyboard.press("Escape");
  await button("Add replica").and(page.locator("main :focus")).waitFor();
  await press("Add replica");
  await page.getByLabel("Name").fill("<b>");
  await page.keyboard.press("Enter");
  await dialog.getByText("`<b>` is not a valid identifier").waitFor();
  await page.getByLabel("Name").fill("main-2");
  await page.keyboard.press("Enter");
  await instance("main-2", /Replica.*available/);
  assert.equal(await card("Instances").getByRole("row").count(), 3, "the cancelled dialog added nothing");

  await press("Fail over");
  await stage("fail-over");
  await press("Fail over");
  await instance("main-2", /Writer.*available/);
  await card("Events").getByText("Completed failover to DB instance main-2").waitFor();
  await instance("local-1", /Replica.*available/);
}

async function watchALoadWithAZoneDown() {
  const args = ["-n", "-R", "150", "-c", "3", "-T", "600", "-f", "-", ...(await connection()), "postgres"];
  const load = spawn(`${programs}/pgbench`, args, { stdio: ["pipe", "ignore", "inherit"] });
  try {
    load.stdin.end("select pg_current_xact_id(), pg_logical_emit_message(true, 'load', '');\n");
    await card("Commits").getByText(/^[1-9][\d.,]* \/s$/).waitFor();
    await card("Commit latency").getByText(/^[\d.,]+ ms$/).waitFor();
    await card("Replica lag").getByText(/^[\d.,]+ ms$/).waitFor();
    if (process.env.SIXFOLD_SCREENSHOTS) await page.waitForTimeout(30_000);
    for (const node of ["c1", "c2"]) sixfold("dev", "kill", node);
    await card("Events").getByText("Storage node in zone c is down").first().waitFor();
    await card("Zones").getByText("4 of 6 copies").waitFor();
    if (process.env.SIXFOLD_SCREENSHOTS) await page.waitForTimeout(10_000);
    await stage("zone-down");
    await page.emulateMedia({ colorScheme: "dark" });
    await picture("zone-down-dark");
    await page.emulateMedia({ colorScheme: "light" });
  } finally {
    load.kill();
  }
  sixfold("dev", "wipe", "c1");
  for (const node of ["c1", "c2"]) sixfold("dev", "start", node);
  await card("Zones").getByText("6 of 6 copies").waitFor();
}

async function restoreAndClone() {
  const moment = await sql("select to_char(now() at time zone 'utc', 'YYYY-MM-DD HH24:MI:SS.US')");
  await sql("insert into t values (2)");
  await press("Restore");
  await page.getByLabel("Restore to").selectOption("time");
  await page.getByLabel("Time (UTC)").fill(moment);
  await stage("restore");
  await press("Restore");
  await page.getByText("Restoring main to").waitFor();
  await press("Clone");
  await press("Clone");
  for (const [name, rows] of [["main-restore-1", "1"], ["main-clone-1", "2"]]) {
    await open(name);
    await instance(`${name}-1`, /Writer.*available/);
    assert.equal(await sql("select count(*) from t"), rows);
  }
  await stage("clone");
}

async function loseAReadOnlyKey() {
  const { id, secret } = JSON.parse(sixfold("access-key", "create", "viewer", "--read-only", "--json")).access_key;
  await press("Sign out");
  await signIn(id, secret);
  await card("Zones").waitFor();
  assert.ok(await button("Clone").isDisabled());
  assert.ok(await button("Reboot").first().isDisabled());
  sixfold("access-key", "delete", id);
  await page.getByText("The session has ended").waitFor();
}

async function poolAndTryGreen() {
  const confirm = async (name, label, verb) => {
    await card(name).getByRole("button", { name: label }).click();
    await press(verb);
    await dialog.waitFor({ state: "detached" });
  };
  await confirm("Pooler", "Turn on", "Turn on");
  await card("Pooler").getByRole("row", { name: /pooled-writer.*0 of [1-9]/ }).waitFor();
  await withOverview(
    (overview) => Object.assign(overview.pools[0].usage, { waiting: 7, wait_ms: 250 }),
    () => card("Pooler").getByText("7 for up to 250 ms").waitFor(),
  );
  await confirm("Pooler", "Turn off", "Turn off");
  await confirm("Blue/green", "Create green", "Create");
  await card("Blue/green").getByText("blue needs the parameter wal_level = logical").waitFor();
  await confirm("Blue/green", "Remove", "Delete");
  await card("Blue/green").getByRole("table").waitFor({ state: "detached" });
}

const more = [addAReplicaAndFailOver, rebootAllThatWait, watchALoadWithAZoneDown, restoreAndClone, loseTheQuorumAndTheControlPlane, loseAReadOnlyKey];
await run(url, [signInAndLoseAZone, rebootForAParameter, chooseAPeriod, followAnOperation, seeTheInstallationsHealth, findChangesInTheAuditTrail, poolAndTryGreen, ...(suite === "full" ? more : [])]);
