// Runs test scripts in Chromium. Reads requests and writes responses as JSON Lines. Argument: the path of Chromium.
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";

const require = createRequire(`${process.cwd()}/`);
const { chromium } = require("playwright-core");
const AXE = readFileSync(require.resolve("axe-core/axe.min.js"), "utf8");
const AsyncFunction = (async () => {}).constructor;

const browser = await chromium.launch({
  executablePath: process.argv[2],
  // Only names of the loopback address resolve. Unlike localhost, ci.test is not a secure context.
  args: [
    "--no-sandbox",
    "--disable-dev-shm-usage",
    "--host-resolver-rules=MAP ci.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE 127.0.0.1",
  ],
});

/** Returns one line per accessibility violation. */
async function axe(page) {
  await page.evaluate(AXE);
  const { violations } = await page.evaluate(() => axe.run(document, { resultTypes: ["violations"] }));
  return violations.map(({ id, help, nodes }) => `${id}: ${help}: ${nodes.map((node) => node.html).slice(0, 3).join(" ")}`);
}

async function visit({ url, path, script, argument, width, height, scheme, timeout }) {
  const context = await browser.newContext({ viewport: { width, height }, colorScheme: scheme, reducedMotion: "reduce" });
  context.setDefaultTimeout(timeout);
  const errors = [];
  const listen = (page) => {
    page.on("pageerror", (error) => errors.push(String(error)));
    page.on("console", (message) => message.type() === "error" && errors.push(`${message.text()} ${message.location().url}`));
  };
  context.on("page", listen);
  try {
    const page = await context.newPage();
    await page.goto(url);
    if (path) {
      await page.waitForFunction(() => !location.hash); // the token has been exchanged for a session
      await page.goto(new URL(path, url).href);
    }
    const result = await new AsyncFunction("page", "axe", "argument", "context", script)(page, axe, argument, context);
    return { result: result ?? null, errors };
  } catch (error) {
    return { error: String(error.stack ?? error), errors };
  } finally {
    await context.close();
  }
}

for await (const line of createInterface({ input: process.stdin })) {
  process.stdout.write(`${JSON.stringify(await visit(JSON.parse(line)))}\n`);
}
await browser.close();
