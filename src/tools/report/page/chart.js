// Draws the lanes on a canvas, and finds what is under the pointer.
import { LOOKS, NOTABLE, SECOND, bandText, countUntil, timeText } from "./model.js";

/** @import { Happening, Lane, Model, Period, Point, Span } from "./model.js" */

/**
 * @typedef {object} Place Where the parts of a lane begin, in pixels from the top. A part ends where the next one begins.
 * @property {Lane} lane
 * @property {number} bands
 * @property {number} spans
 * @property {number} events
 * @property {number} lines
 * @property {number} end
 * @property {Span[][]} rows The spans, in rows in which they do not overlap.
 * @property {Happening[][]} layers The events of each kind in `ORDER`.
 * @property {Happening[]} notable
 * @typedef {{view: Period, selected: Happening | null, matches: Happening[]}} Shown
 * @typedef {{lane: Lane, period: Period, text: string, event?: Happening}} Hit
 */

/** Sizes in pixels. */
const SIZE = { names: 124, axis: 44, band: 20, span: 17, events: 20, lines: 24, gap: 5, reach: 6 };

/** More overlapping faults than this share their rows. */
const SPAN_ROWS_MAX = 5;

/** Only this many proofs are drawn with their numbers and texts. */
const LABELS_MAX = 12;

/** The distances between the marks of the axis, in microseconds. */
const STEPS = [
  ...[1, 10, 100, 1e3, 1e4, 1e5].flatMap((power) => [power, 2 * power, 5 * power]),
  ...[1, 2, 5, 10, 30, 60, 120, 300, 600, 1800, 3600, 7200, 21600, 43200, 86400].map((seconds) => seconds * SECOND),
];

/** Later kinds are drawn over earlier ones. */
const ORDER = /** @type {const} */ (["info", "unknown", "answered", "refused", "warning", "action"]);

/** @param {Lane[]} lanes @returns {Place[]} */
function placesOf(lanes) {
  let top = SIZE.axis;
  return lanes.map((lane) => {
    /** @type {Span[][]} */
    const rows = [];
    for (const span of lane.spans) {
      const free = rows.find((row) => row[row.length - 1].to <= span.from) ?? rows[SPAN_ROWS_MAX - 1];
      if (free) free.push(span);
      else rows.push([span]);
    }
    const bands = top + SIZE.gap / 2;
    const spans = bands + (lane.bands.length ? SIZE.band : 0);
    const events = spans + rows.length * SIZE.span;
    const lines = events + (lane.events.length ? SIZE.events : 0);
    const end = lines + (lane.commit.length + lane.applied.length ? SIZE.lines : 0);
    top = Math.max(end, bands + (lane.detail ? 32 : SIZE.events)) + SIZE.gap / 2;
    const layers = ORDER.map((kind) => lane.events.filter((event) => event.kind === kind));
    const notable = lane.events.filter((event) => NOTABLE.includes(event.kind));
    return { lane, bands, spans, events, lines, end: top, rows, layers, notable };
  });
}

export class Chart {
  /** @param {HTMLCanvasElement} canvas @param {Model} model */
  constructor(canvas, model) {
    this.canvas = canvas;
    this.pen = /** @type {CanvasRenderingContext2D} */ (canvas.getContext("2d"));
    this.model = model;
    this.places = placesOf(model.lanes);
    this.height = Math.ceil(this.places[this.places.length - 1].end) + 1;
    this.width = 0;
    this.view = model.whole;
    this.style = getComputedStyle(canvas);
    canvas.style.height = `${this.height}px`;
  }

  /** Microseconds in a pixel. */
  get scale() {
    return (this.view.to - this.view.from) / Math.max(1, this.width - SIZE.names);
  }

  /** The place of a time. Far places are moved closer, because a canvas cannot draw there. @param {number} time */
  x(time) {
    return Math.max(-100, Math.min(this.width + 100, SIZE.names + (time - this.view.from) / this.scale));
  }

  /** @param {number} x */
  timeAt(x) {
    return this.view.from + (x - SIZE.names) * this.scale;
  }

  /** @param {Period} period */
  isVisible(period) {
    return period.to >= this.view.from && period.from <= this.view.to;
  }

  /** @param {string} name The name of a colour in the style sheet. */
  use(name) {
    this.pen.fillStyle = this.pen.strokeStyle = this.style.getPropertyValue(`--${name}`);
  }

  /**
   * Writes as much of a text as fits.
   * @param {string} text @param {number} x @param {number} y @param {number} room @param {string} colour
   */
  write(text, x, y, room, colour) {
    if (room < 24) return;
    let shown = text.slice(0, 200);
    for (let length = shown.length; length > 0 && this.pen.measureText(shown).width > room; ) {
      length = Math.floor(length * 0.9);
      shown = `${text.slice(0, length)}…`;
    }
    this.use(colour);
    this.pen.fillText(shown, x, y);
  }

  /** @param {Shown} shown */
  draw({ view, selected, matches }) {
    const { pen, canvas } = this;
    this.view = view;
    this.width = canvas.clientWidth;
    canvas.width = Math.round(this.width * devicePixelRatio);
    canvas.height = Math.round(this.height * devicePixelRatio);
    pen.scale(devicePixelRatio, devicePixelRatio);
    pen.textBaseline = "middle";
    this.places.forEach((place) => this.drawName(place));
    pen.beginPath();
    pen.rect(SIZE.names, 0, this.width, this.height);
    pen.clip();
    this.drawAxis();
    const range = this.indexRange();
    for (const place of this.places) {
      this.drawPeriods(place);
      this.drawLines(place, range);
      ORDER.forEach((kind, index) => this.drawEvents(place, kind, place.layers[index]));
      this.drawEvents(place, "match", matches.filter((event) => event.lane === place.lane));
    }
    this.drawMoment();
    this.places.forEach((place) => this.drawLabels(place));
    const place = this.places.find(({ lane }) => lane === selected?.lane);
    if (selected && place) {
      this.use("match");
      pen.lineWidth = 2;
      const [left, right] = [this.x(selected.from), this.x(selected.to)];
      pen.strokeRect(left - 9, place.events, right - left + 18, SIZE.events);
    }
  }

  /** @param {Place} place */
  drawName({ lane, bands, end }) {
    this.use("rule");
    this.pen.fillRect(0, Math.round(end), this.width, 1);
    this.pen.font = "600 13px system-ui, sans-serif";
    this.write(lane.name, 0, bands + 10, SIZE.names - 6, "text");
    this.pen.font = "11px system-ui, sans-serif";
    this.write(lane.detail, 0, bands + 25, SIZE.names - 6, "faint");
    this.pen.font = "12px system-ui, sans-serif";
  }

  drawAxis() {
    const least = this.scale * 125;
    const longest = STEPS[STEPS.length - 1];
    const step = STEPS.find((each) => each >= least) ?? longest * Math.ceil(least / longest);
    for (let time = Math.ceil(this.view.from / step) * step; time <= this.view.to; time += step) {
      const x = Math.round(this.x(time));
      this.use("rule");
      this.pen.fillRect(x, SIZE.axis - 18, 1, this.height);
      const isDay = this.model.clock === "utc" && time % longest === 0;
      const text = isDay ? new Date(time / 1000).toISOString().slice(0, 10) : timeText(this.model, time, step);
      this.write(text, x + 4, SIZE.axis - 9, 120, "faint");
    }
  }

  /** @param {Place} place */
  drawPeriods({ lane, bands, spans, rows }) {
    /** @type {(period: Period, top: number, height: number, colour: string, text: string) => void} */
    const box = (period, top, height, colour, text) => {
      if (!this.isVisible(period)) return;
      const [left, right] = [Math.max(SIZE.names, this.x(period.from)), Math.min(this.width, this.x(period.to))];
      this.use(colour);
      this.pen.fillRect(left, top, Math.max(1.5, right - left - 1), height - 1);
      this.write(text, left + 4, top + height / 2, right - left - 8, "text");
    };
    for (const band of lane.bands) box(band, bands, SIZE.band, band.role, bandText(band));
    rows.forEach((row, index) => row.forEach((span) => box(span, spans + index * SIZE.span, SIZE.span, "fault", span.text)));
  }

  /** The points that shape a line in the view. @param {Point[]} points */
  visiblePoints(points) {
    return points.slice(Math.max(0, countUntil(points, this.view.from) - 1), countUntil(points, this.view.to));
  }

  /** The lowest and the highest index in the view. All lanes have this scale, so a member that lags has a lower line. */
  indexRange() {
    let [low, high] = [Infinity, 0];
    for (const points of this.model.lanes.flatMap((lane) => [lane.commit, lane.applied])) {
      for (const point of this.visiblePoints(points)) {
        low = Math.min(low, point[1]);
        high = Math.max(high, point[1]);
      }
    }
    return { low, high };
  }

  /** @param {Place} place @param {{low: number, high: number}} range */
  drawLines({ lane, lines }, { low, high }) {
    const { pen } = this;
    const y = (/** @type {number} */ index) => lines + (SIZE.lines - 2) * (1 - (index - low) / Math.max(1, high - low));
    pen.lineWidth = 1.5;
    for (const name of /** @type {const} */ (["commit", "applied"])) {
      const points = this.visiblePoints(lane[name]);
      if (points.length === 0) continue;
      pen.beginPath();
      let lastY = y(points[0][1]);
      pen.moveTo(this.x(points[0][0]), lastY);
      for (const point of points) {
        // A step is drawn only if it can be seen.
        if (Math.abs(y(point[1]) - lastY) < 0.4) continue;
        pen.lineTo(this.x(point[0]), lastY);
        lastY = y(point[1]);
        pen.lineTo(this.x(point[0]), lastY);
      }
      pen.lineTo(this.width, lastY);
      this.use(name);
      pen.setLineDash(name === "applied" ? [3, 3] : []);
      pen.stroke();
    }
    pen.setLineDash([]);
  }

  /** @param {Place} place @param {string} kind @param {Happening[]} events */
  drawEvents(place, kind, events) {
    const { pen } = this;
    const y = place.events + SIZE.events / 2;
    this.use(kind);
    // Events that others of their kind cover are skipped. So the work depends on the width, not on their number.
    let covered = -Infinity;
    for (const event of events) {
      if (!this.isVisible(event)) continue;
      const left = this.x(event.from);
      const right = Math.max(this.x(event.to), left + 1.5);
      if (right < covered + 1) continue;
      covered = right;
      if (kind === "action" || kind === "warning") {
        pen.beginPath();
        pen.moveTo(left - 4.5, kind === "action" ? y : y + 4);
        pen.lineTo(left, y - 5);
        pen.lineTo(left + 4.5, kind === "action" ? y : y + 4);
        if (kind === "action") pen.lineTo(left, y + 5);
        pen.fill();
      } else {
        const height = kind === "match" ? SIZE.events : kind === "unknown" ? 4 : 10;
        pen.fillRect(left, y - height / 2, right - left, height);
      }
    }
  }

  drawMoment() {
    const { pen } = this;
    const { moment } = this.model;
    if (!moment || !this.isVisible(moment)) return;
    const [left, right] = [this.x(moment.from), this.x(moment.to)];
    this.use("proof");
    pen.globalAlpha = 0.07;
    pen.fillRect(left, 20, right - left, this.height);
    pen.globalAlpha = 0.7;
    for (const x of [left, right]) pen.fillRect(x - 0.5, 20, 1, this.height);
    pen.globalAlpha = 1;
    const width = Math.min(pen.measureText(moment.text).width + 14, this.width - SIZE.names);
    const flag = Math.max(SIZE.names, Math.min((left + right - width) / 2, this.width - width));
    pen.fillRect(flag, 1, width, 19);
    pen.fillRect(left, 18, right - left, 2);
    this.write(moment.text, flag + 7, 11, width - 12, "on-proof");
  }

  /** Draws the proofs, and writes their texts and those of actions where there is room. @param {Place} place */
  drawLabels(place) {
    const { pen } = this;
    const y = place.events + SIZE.events / 2;
    const visible = place.notable.filter((event) => this.isVisible(event));
    const proofs = visible.filter((event) => event.kind === "proof");
    this.drawEvents(place, "proof", proofs);
    if (proofs.length > LABELS_MAX) return;
    // Events at one place share one text: that of a proof, or else those of the actions.
    /** @type {Happening[]} */
    const labelled = [];
    for (const event of visible) {
      const last = labelled.at(-1);
      if (!last || this.x(event.to) - this.x(last.to) >= 12) labelled.push(event);
      else if (NOTABLE.indexOf(event.kind) > NOTABLE.indexOf(last.kind)) labelled.splice(-1, 1, event);
      else if (event.kind === last.kind && last.text.length < 200) labelled.splice(-1, 1, { ...last, text: `${last.text}; ${event.text}` });
    }
    let taken = SIZE.names;
    labelled.forEach((event, index) => {
      const x = this.x(event.to);
      const isProof = event.kind === "proof";
      const after = (index + 1 < labelled.length ? this.x(labelled[index + 1].from) : this.width) - x - 22;
      // A text before an action would seem to belong to the action before it.
      const before = isProof ? this.x(event.from) - taken - 22 : 0;
      taken = Math.max(taken, x);
      if (event.kind === "warning" || Math.max(after, before) < 60) return;
      const wanted = pen.measureText(event.text.slice(0, 200)).width;
      const isBefore = after < wanted && before > after;
      const width = Math.min(wanted, isBefore ? before : after);
      const left = isBefore ? this.x(event.from) - 11 - width : x + 11;
      this.use("back");
      pen.fillRect(left - 2, y - 8, width + 4, 16);
      this.write(event.text, left, y + 0.5, width + 1, isProof ? "proof" : "text");
      taken = Math.max(taken, left + width);
    });
    for (const proof of proofs) {
      const x = this.x(proof.to);
      this.use("proof");
      pen.beginPath();
      pen.arc(x, y, 8, 0, 2 * Math.PI);
      pen.fill();
      const number = String(proof.number);
      this.write(number, x - pen.measureText(number).width / 2, y + 0.5, 30, "on-proof");
    }
  }

  /** What is at a place of the canvas. @param {number} x @param {number} y @returns {Hit | undefined} */
  hit(x, y) {
    const place = this.places.find(({ end }) => y < end);
    if (!place || y < SIZE.axis || x < SIZE.names) return undefined;
    const { lane } = place;
    const time = this.timeAt(x);
    const distance = (/** @type {Period} */ period) => Math.max(0, period.from - time, time - period.to) / this.scale;
    if (y < place.spans) {
      const band = lane.bands.find((each) => distance(each) === 0);
      return band && { lane, period: band, text: bandText(band) };
    }
    if (y < place.events) {
      const span = place.rows[Math.floor((y - place.spans) / SIZE.span)].find((each) => distance(each) < 2);
      return span && { lane, period: span, text: span.text };
    }
    if (y < place.lines) {
      // Among near events, the one that is drawn on top wins.
      const rank = (/** @type {Happening} */ event) =>
        distance(event) - SIZE.reach * NOTABLE.indexOf(event.kind);
      const [event] = lane.events.filter((each) => distance(each) <= SIZE.reach).sort((a, b) => rank(a) - rank(b));
      return event && { lane, period: event, text: event.text, event };
    }
    const values = /** @type {const} */ (["commit", "applied"]).flatMap((name) => {
      const point = lane[name][countUntil(lane[name], time) - 1];
      return point ? [`${point[1]} ${LOOKS[name][0]}`] : [];
    });
    return values.length ? { lane, period: { from: time, to: time }, text: values.join(", ") } : undefined;
  }
}
