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

async function loseTheQuorumAndTheControlPlane() {
  const [title, lost] = [page.locator(".title"), ["b2", "c1", "c2"]];
  for (const node of lost) sixfold("dev", "kill", node);
  await title.getByText("stalled").waitFor();
  await title.getByText("writes have stopped").waitFor();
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
  await page.getByRole("dialog").getByText("`<b>` is not a valid identifier").waitFor();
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
  sixfold("access-key", "delete", id);
  await page.getByText("The session has ended").waitFor();
}

const more = [addAReplicaAndFailOver, watchALoadWithAZoneDown, restoreAndClone, loseTheQuorumAndTheControlPlane, loseAReadOnlyKey];
await run(url, [signInAndLoseAZone, ...(suite === "full" ? more : [])]);
