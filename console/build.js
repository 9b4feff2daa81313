// Bundles the console into the crate that embeds it. With --check, fails if the committed bundle is out of date.

import { readFileSync, writeFileSync } from "node:fs";
import process from "node:process";
import { build } from "esbuild";

const licence = readFileSync("node_modules/uplot/LICENSE", "utf8").trim();
const { outputFiles } = await build({
  entryPoints: [
    { in: "src/main.ts", out: "console" },
    { in: "src/style.css", out: "console" },
  ],
  outdir: "../crates/cluster/console/assets",
  banner: { js: `/* Built from console/src by \`make console\`. Includes uPlot:\n\n${licence}\n*/` },
  bundle: true,
  minify: true,
  format: "esm",
  target: "es2022",
  write: false,
});

for (const { path, text } of outputFiles) {
  if (!process.argv.includes("--check")) {
    writeFileSync(path, text);
  } else if (readFileSync(path, "utf8") !== text) {
    throw new Error(`${path} is out of date; run \`make console\` and commit the result`);
  }
}
