// Uses reports as a reader would. Prints a line for each check: `ok` or `FAIL`, its name and the reason, with tabs between them.
//
//   node click.js CHROMIUM FOLDER MARKUP
import assert from "node:assert/strict";
import { pathToFileURL } from "node:url";
import { chromium } from "playwright-core";

const [executablePath, folder, markup] = process.argv.slice(2);

/** The processor time that the scripts may need for one step of a zoom or a move: 30 of them in a second. */
const STEP_MS_MAX = 33;

/** The tip of a call: the name of its client, and a sentence that begins with this name. */
const CALL_TIP = /^(?!client)([a-z ]+ \d+), .*\n\1 .* and /;

// With these flags Chromium makes no connection of its own, and looks up no name.
const args = [
  "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update",
  "--disable-sync", "--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND",
];
const browser = await chromium.launch({ executablePath, args });
const page = await browser.newPage({ viewport: { width: 1280, height: 1000 }, offline: true });
/** @type {string[]} */
const troubles = [];
page.on("pageerror", (error) => troubles.push(error.message));
page.on("console", (message) => message.type() === "error" && troubles.push(message.text()));
page.on("request", (request) => request.isNavigationRequest() || troubles.push(request.url()));

/** @param {string} name @param {() => Promise<unknown>} body */
async function check(name, body) {
  try {
    await body();
    console.log(`ok\t${name}`);
  } catch (error) {
    console.log(`FAIL\t${name}\t${String(error).replaceAll("\n", "\t")}`);
  }
}

const drawn = () => page.evaluate(() => new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done))));

/** @param {string} file */
async function open(file) {
  await page.goto(pathToFileURL(`${folder}/${file}`).href);
  await drawn();
}

/** The view, in seconds. */
async function view() {
  await drawn();
  const [from, to] = (await page.innerText("#range")).split(" to ").map(Number.parseFloat);
  return { from, to, length: to - from };
}

/** The view after a key was pressed. @param {string} key */
async function viewAfter(key) {
  await page.keyboard.press(key);
  return view();
}

/** Where the canvas has the colour of the style sheet that has this name, in the page. @param {string} name */
function placesOf(name) {
  return page.$eval("canvas", (canvas, colour) => {
    const hex = getComputedStyle(canvas).getPropertyValue(`--${colour}`).slice(1);
    const wanted = [0, 2, 4].map((at) => Number.parseInt(hex.slice(at, at + 2), 16));
    const data = canvas.getContext("2d")?.getImageData(0, 0, canvas.width, canvas.height).data ?? [];
    const { left, top } = canvas.getBoundingClientRect();
    const places = [];
    for (let at = 0; at < data.length; at += 4) {
      if (data[at + 3] === 255 && wanted.every((part, index) => data[at + index] === part)) {
        places.push({ x: left + ((at / 4) % canvas.width), y: top + Math.floor(at / 4 / canvas.width) });
      }
    }
    return places.filter((_, index) => index % 20 === 0);
  }, name);
}

/** The tip at the middle one of `places`. @param {{x: number, y: number}[]} places */
async function tipAt(places) {
  assert.notEqual(places.length, 0, "the colour is not on the canvas");
  const { x, y } = places[places.length >> 1];
  await page.mouse.move(x, y);
  return page.locator("#tip:visible").innerText();
}

await open("demo.html");
await check("it says what went wrong, and opens with the evidence in view", async () => {
  assert.equal(await page.innerText("h1"), "An acknowledged write was lost.");
  assert.match((await page.locator("#rows .proof").allInnerTexts()).join("\n"), /evidence 1\s+[a-z ]+ \d+ puts [^]*evidence 2\s+[a-z ]+ \d+ reads /);
  assert.match(await page.innerText("#rows"), /m1 loses its power/);
  // The texts beside the marks have this colour too, and no tip.
  for (const { x, y } of (await placesOf("proof")).toReversed()) {
    await page.mouse.move(x, y);
    if (await page.isVisible("#tip")) break;
  }
  assert.match(await page.innerText("#tip:visible"), CALL_TIP);
});
for (const colorScheme of /** @type {const} */ (["dark", "light"])) {
  await check(`it follows the reader's ${colorScheme} scheme`, async () => {
    await page.emulateMedia({ colorScheme });
    await drawn();
    const red = await page.$eval("body", (body) => Number.parseInt(getComputedStyle(body).backgroundColor.slice(4), 10));
    assert.equal(red > 128, colorScheme === "light");
    assert.match(await tipAt(await placesOf("leader")), /^m1, .*\nleader, term \d+$/);
  });
}

await open("all/index.html");
await check("a summary links to the report of its failure", async () => {
  await page.click("section a");
  assert.match(await page.innerText("#summary"), /A bug was switched on/);
});

await open("crowded.html");
const opening = await view();
await check("it opens at the line that has failed", async () => assert.ok(opening.from > 30 && opening.to >= 45, JSON.stringify(opening)));
await check("keys and buttons zoom and move, and lead back", async () => {
  const whole = await viewAfter("0");
  assert.ok(whole.from === 0 && whole.to > 45);
  const half = await viewAfter("+");
  assert.ok(Math.abs(half.length * 2 - whole.length) < 1);
  const earlier = await viewAfter("ArrowLeft");
  assert.ok(earlier.from < half.from && (await viewAfter("ArrowRight")).from > earlier.from);
  assert.deepEqual(await viewAfter("m"), opening);
  await page.click("#out");
  assert.ok((await view()).length > opening.length);
  await page.click("#whole");
  assert.deepEqual(await view(), whole);
});
await check("the pointer shows faults, roles, calls and indexes", async () => {
  assert.match(await tipAt(await placesOf("fault")), /at 10\.0\d+ s for 2 s\ncut off from m/);
  assert.match(await tipAt(await placesOf("down")), /^m\d, .*\ndown$/);
  assert.match(await tipAt(await placesOf("answered")), CALL_TIP);
  assert.match(await tipAt(await placesOf("commit")), /\d+ entries committed, \d+ entries applied/);
});
await check("the wheel zooms, a drag moves, and a click selects", async () => {
  const whole = await view();
  await page.keyboard.down("Control");
  await page.mouse.wheel(0, -100);
  await page.keyboard.up("Control");
  const zoomed = await view();
  assert.ok(zoomed.length < whole.length * 0.9);
  const { x, y } = (await placesOf("follower"))[50];
  const by = zoomed.from > 1 ? 100 : -100;
  await page.mouse.move(x, y);
  await page.mouse.down();
  await page.mouse.move(x + by, y, { steps: 4 });
  await page.mouse.up();
  assert.equal(Math.sign(zoomed.from - (await view()).from), Math.sign(by));
  const [call] = (await placesOf("answered")).slice(-1);
  await page.mouse.click(call.x, call.y);
  assert.match(await page.innerText("#rows .selected"), /[a-z] \d+\s+call /);
});
await check("the search finds one call among all, and goes there", async () => {
  await viewAfter("m");
  await page.keyboard.type("/puts NEEDLE succeeds");
  await page.keyboard.press("Enter");
  assert.match(await page.innerText("#rows .selected"), /writer \d+ puts needle = "<\/script><img/);
  assert.ok((await view()).from < 10);
  await page.keyboard.press("Escape");
  await page.keyboard.press("n");
  assert.doesNotMatch(await page.innerText("#count"), /found/);
  await page.waitForSelector("#rows .selected");
});
await check("markup stays text", async () => {
  await viewAfter("m");
  await page.waitForSelector("#rows .proof");
  const texts = await Promise.all([page.title(), ...["#title", "#summary", "#rows", "pre"].map((each) => page.innerText(each))]);
  for (const text of texts) assert.ok(text.includes(markup), text);
  assert.equal(await page.locator("img").count(), 0);
});
await check("more than 50,000 events are drawn 30 times a second", async () => {
  await viewAfter("0");
  await page.check("#everything");
  const count = Number.parseInt(await page.innerText("#count"), 10);
  assert.ok(count > 50_000, `${count} events`);
  // The time of the page's own thread does not depend on other work of the machine.
  const session = await page.context().newCDPSession(page);
  await session.send("Performance.enable", { timeDomain: "threadTicks" });
  const used = async () => (await session.send("Performance.getMetrics")).metrics.find(({ name }) => name === "ScriptDuration")?.value ?? NaN;
  const before = await used();
  const keys = Array.from({ length: 10 }, () => ["+", "ArrowLeft", "ArrowRight", "-"]).flat();
  for (const key of keys) await viewAfter(key);
  const ms = (((await used()) - before) * 1000) / keys.length;
  assert.ok(ms < STEP_MS_MAX, `${ms} ms for a step`);
  console.log(`ok\ta step with ${count} events takes ${ms.toFixed(1)} ms`);
});
await check("no page has an error, or asks for anything", async () => assert.deepEqual(troubles, []));
await browser.close();
