// Connects the chart, the list of events and the controls. Texts reach the page only as `textContent`.
import { Chart } from "./chart.js";
import { LOOKS, NOTABLE, dateText, lengthText, modelOf, openingPeriod, timeText } from "./model.js";

/** @import { Happening, Period } from "./model.js" */

/** The list has at most this many rows, around the selected event. */
const ROWS_MAX = 150;

/** The shortest view, in microseconds. */
const VIEW_MIN = 100;

/** The list follows a view that has not moved for this many milliseconds. */
const LIST_DELAY_MS = 80;

const element = (/** @type {string} */ id) => /** @type {HTMLElement} */ (document.getElementById(id));
const canvas = /** @type {HTMLCanvasElement} */ (element("lanes"));
const search = /** @type {HTMLInputElement} */ (element("search"));
const everything = /** @type {HTMLInputElement} */ (element("everything"));
const tip = element("tip");

const model = modelOf(JSON.parse(element("data").textContent ?? ""));
const chart = new Chart(canvas, model);

/** @type {import("./chart.js").Shown} */
const shown = { view: openingPeriod(model), selected: null, matches: [] };
let isDrawPending = false;
let listTimer = 0;

function redraw() {
  if (isDrawPending) return;
  isDrawPending = true;
  requestAnimationFrame(() => {
    isDrawPending = false;
    chart.draw(shown);
    const { from, to } = shown.view;
    const [first, last] = [from, to].map((time) => timeText(model, time, (to - from) / 100));
    element("range").textContent = `${dateText(model, from)}${first} to ${last}${model.clock === "utc" ? " UTC" : ""}`;
  });
}

/** Shows a period, or the nearest one inside the whole time. @param {Period} period */
function show({ from, to }) {
  const { whole } = model;
  const length = Math.min(Math.max(to - from, VIEW_MIN), whole.to - whole.from);
  const begin = Math.max(whole.from, Math.min((from + to - length) / 2, whole.to - length));
  shown.view = { from: begin, to: begin + length };
  tip.hidden = true;
  redraw();
  clearTimeout(listTimer);
  listTimer = window.setTimeout(fillList, LIST_DELAY_MS);
}

/** @param {number} factor @param {number} [fixed] The time that stays in its place. */
function zoom(factor, fixed) {
  const { from, to } = shown.view;
  const focus = shown.selected ?? model.moment;
  const at = fixed ?? (focus && focus.to > from && focus.to < to ? focus.to : (from + to) / 2);
  show({ from: at - (at - from) * factor, to: at + (to - at) * factor });
}

/** @param {number} by Microseconds. */
function move(by) {
  show({ from: shown.view.from + by, to: shown.view.to + by });
}

/** The events that the list and the keys n and p know, in the whole time. */
function listed() {
  if (search.value.trim()) return shown.matches;
  return model.events.filter((event) => everything.checked || event === shown.selected || NOTABLE.includes(event.kind));
}

/** The position of the event that the list should show. @param {Happening[]} events */
function focusIn(events) {
  const selected = shown.selected ? events.indexOf(shown.selected) : -1;
  return selected >= 0 ? selected : Math.max(0, events.findIndex((event) => event.kind === "proof"));
}

function fillList() {
  const isSearch = search.value.trim() !== "";
  const events = listed().filter((event) => isSearch || (event.to >= shown.view.from && event.from <= shown.view.to));
  const focus = focusIn(events);
  const first = Math.max(0, Math.min(focus - ROWS_MAX / 2, events.length - ROWS_MAX));
  const rows = events.slice(first, first + ROWS_MAX).map(rowOf);
  element("rows").replaceChildren(...rows);
  const part = rows.length < events.length ? `; the list has numbers ${first + 1} to ${first + rows.length}` : "";
  const noun = events.length === 1 ? "event" : "events";
  element("count").textContent = `${events.length} ${noun} ${isSearch ? "found" : "in this view"}${part}`;
  const list = element("list");
  const top = rows[focus - first]?.offsetTop ?? 0;
  if (top < list.scrollTop || top > list.scrollTop + list.clientHeight * 0.8) list.scrollTop = top - list.clientHeight / 3;
}

/** @param {Happening} event */
function rowOf(event) {
  const row = document.createElement("tr");
  row.className = event.kind + (event === shown.selected ? " selected" : "");
  const kind = event.number ? `evidence ${event.number}` : LOOKS[event.kind][0];
  for (const text of [timeText(model, event.from, 1), event.lane.name, kind, event.text]) row.insertCell().textContent = text;
  // A reader who marks a text to copy it does not want the list to change.
  row.addEventListener("click", () => getSelection()?.isCollapsed !== false && select(event));
  return row;
}

/** @param {Happening} event */
function select(event) {
  shown.selected = event;
  const { from, to } = shown.view;
  move(event.from < from || event.from > to ? event.from - (from + to) / 2 : 0);
}

/** Selects the next listed event, or the one before. @param {1 | -1} direction */
function stepBy(direction) {
  const events = listed();
  const selected = shown.selected ? events.indexOf(shown.selected) : -1;
  const firstInView = Math.max(0, events.findIndex((event) => event.from >= shown.view.from));
  const event = events.at(selected < 0 ? firstInView : (selected + direction) % events.length);
  if (event) select(event);
}

/** Finds the events that have all words of the search, in their text, lane or kind. */
function find() {
  const words = search.value.toLowerCase().split(/\s+/).filter(Boolean);
  const has = (/** @type {Happening} */ event) => {
    const text = `${event.lane.name} ${LOOKS[event.kind][0]} ${event.text}`.toLowerCase();
    return words.every((word) => text.includes(word));
  };
  shown.matches = words.length ? model.events.filter(has) : [];
  shown.selected = null;
  redraw();
  fillList();
}

/** @param {MouseEvent} pointer */
function showTip(pointer) {
  const hit = chart.hit(pointer.offsetX, pointer.offsetY);
  tip.hidden = !hit;
  if (!hit) return;
  const { lane, period, text } = hit;
  const length = period.to > period.from ? ` for ${lengthText(period)}` : "";
  tip.textContent = `${lane.name}, at ${dateText(model, period.from)}${timeText(model, period.from, 1)}${length}\n${text}`;
  // Its width is measured where nothing narrows it.
  tip.style.left = "0";
  tip.style.left = `${Math.max(0, Math.min(pointer.clientX + 12, innerWidth - tip.offsetWidth - 24))}px`;
  const below = pointer.clientY + 16;
  tip.style.top = `${below + tip.offsetHeight > innerHeight ? pointer.clientY - tip.offsetHeight - 8 : below}px`;
}

function fillLegend() {
  const used = new Set(model.events.map((event) => String(event.kind)));
  for (const lane of model.lanes) {
    lane.bands.forEach((band) => used.add(band.role));
    for (const [name, parts] of Object.entries({ fault: lane.spans, commit: lane.commit, applied: lane.applied })) {
      if (parts.length) used.add(name);
    }
  }
  for (const [name, [text, sign]] of Object.entries(LOOKS).filter(([each]) => used.has(each))) {
    const [item, mark] = [document.createElement("li"), document.createElement("span")];
    mark.textContent = sign;
    mark.style.color = `var(--${name})`;
    item.append(mark, text);
    element("legend").append(item);
  }
}

function listenToPointer() {
  /** @type {{x: number, hasMoved: boolean} | null} */
  let drag = null;
  canvas.addEventListener("pointerdown", (pointer) => {
    drag = { x: pointer.clientX, hasMoved: false };
    canvas.setPointerCapture(pointer.pointerId);
  });
  canvas.addEventListener("pointermove", (pointer) => {
    if (!drag) {
      showTip(pointer);
    } else if (drag.hasMoved || Math.abs(pointer.clientX - drag.x) > 3) {
      move((drag.x - pointer.clientX) * chart.scale);
      drag = { x: pointer.clientX, hasMoved: true };
    }
  });
  canvas.addEventListener("pointerup", (pointer) => {
    const event = drag?.hasMoved ? undefined : chart.hit(pointer.offsetX, pointer.offsetY)?.event;
    if (event) select(event);
    drag = null;
  });
  canvas.addEventListener("pointercancel", () => (drag = null));
  canvas.addEventListener("pointerleave", () => (tip.hidden = true));
  canvas.addEventListener("dblclick", (pointer) => zoom(1 / 4, chart.timeAt(pointer.offsetX)));
  // The wheel alone scrolls the page. A pinch on a touchpad arrives with Ctrl.
  canvas.addEventListener("wheel", (wheel) => {
    if (wheel.ctrlKey || wheel.metaKey) zoom(2 ** Math.max(-1, Math.min(1, wheel.deltaY / 100)), chart.timeAt(wheel.offsetX));
    else if (Math.abs(wheel.deltaX) > Math.abs(wheel.deltaY)) move(wheel.deltaX * chart.scale);
    else return;
    wheel.preventDefault();
  });
}

const fifth = () => (shown.view.to - shown.view.from) / 5;

function listenToControls() {
  /** @type {[button: string | null, keys: string[], action: () => void][]} */
  const controls = [
    ["moment", ["m"], () => show(openingPeriod(model))],
    ["whole", ["0"], () => show(model.whole)],
    ["in", ["+", "="], () => zoom(1 / 2)],
    ["out", ["-"], () => zoom(2)],
    ["next", ["n"], () => stepBy(1)],
    ["previous", ["p"], () => stepBy(-1)],
    [null, ["ArrowLeft"], () => move(-fifth())],
    [null, ["ArrowRight"], () => move(fifth())],
    [null, ["/"], () => search.select()],
  ];
  for (const [button, , action] of controls) if (button) element(button).addEventListener("click", action);
  document.addEventListener("keydown", (press) => {
    if (press.ctrlKey || press.metaKey || press.altKey) return;
    if (press.key === "Escape") {
      search.value = "";
      search.blur();
      find();
    } else if (press.target === search) {
      if (press.key === "Enter") stepBy(press.shiftKey ? -1 : 1);
    } else {
      const action = controls.find(([, keys]) => keys.includes(press.key))?.[2];
      if (action) press.preventDefault();
      action?.();
    }
  });
  search.addEventListener("input", find);
  everything.addEventListener("change", fillList);
}

element("moment").hidden = !model.moment;
fillLegend();
listenToPointer();
listenToControls();
new ResizeObserver(redraw).observe(canvas);
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", redraw);
fillList();
