// The data of the timeline (see src/data.rs), and how its times and kinds are written.

/**
 * @typedef {"leader" | "follower" | "learner" | "candidate" | "starting" | "down"} Role
 * @typedef {"info" | "warning" | "action" | "proof" | "answered" | "refused" | "unknown"} Kind
 * @typedef {{from: number, to: number}} Period Times are microseconds.
 * @typedef {Period & {role: Role, term: number | null}} Band
 * @typedef {Period & {text: string}} Span
 * @typedef {Span & {kind: Kind, lane: Lane, number?: number}} Happening An event. Proofs have a number.
 * @typedef {[at: number, index: number]} Point
 * @typedef {object} Lane
 * @property {string} name
 * @property {string} detail
 * @property {Band[]} bands
 * @property {Span[]} spans
 * @property {Happening[]} events
 * @property {Point[]} commit
 * @property {Point[]} applied
 * @typedef {{clock: "run" | "utc", moment: Span | null, lanes: Lane[]}} Timeline
 * @typedef {Timeline & {events: Happening[], whole: Period}} Model All lists are sorted by time.
 */

export const SECOND = 1e6;

/** The kinds of events that stand out, from the least to the most. */
export const NOTABLE = ["warning", "action", "proof"];

/** The name of each role and kind, and its sign in the legend. The style sheet has a colour of the same name. */
export const LOOKS = {
  leader: ["leader", "█"],
  follower: ["follower", "█"],
  learner: ["learner", "█"],
  candidate: ["no leader", "█"],
  starting: ["starting", "█"],
  down: ["down", "█"],
  fault: ["fault", "█"],
  action: ["action", "◆"],
  warning: ["warning", "▲"],
  info: ["log line", "❘"],
  answered: ["call served", "▬"],
  refused: ["call refused", "▬"],
  unknown: ["call without a response", "▬"],
  commit: ["entries committed", "━"],
  applied: ["entries applied", "┅"],
  proof: ["evidence", "●"],
};

const byTime = (/** @type {Period} */ a, /** @type {Period} */ b) => a.from - b.from;

/** @param {Timeline} timeline @returns {Model} */
export function modelOf(timeline) {
  const whole = { from: Infinity, to: -Infinity };
  const cover = (/** @type {Period} */ period) => {
    whole.from = Math.min(whole.from, period.from);
    whole.to = Math.max(whole.to, period.to);
  };
  for (const lane of timeline.lanes) {
    for (const periods of [lane.bands, lane.spans, lane.events]) periods.sort(byTime).forEach(cover);
    for (const points of [lane.commit, lane.applied]) {
      points.sort((a, b) => a[0] - b[0]).forEach(([at]) => cover({ from: at, to: at }));
    }
    for (const event of lane.events) event.lane = lane;
  }
  if (timeline.moment) cover(timeline.moment);
  if (whole.from > whole.to) cover({ from: 0, to: SECOND });
  const events = timeline.lanes.flatMap((lane) => lane.events).sort(byTime);
  events.filter((event) => event.kind === "proof").forEach((event, index) => (event.number = index + 1));
  const margin = Math.max((whole.to - whole.from) / 100, 1000);
  return { ...timeline, events, whole: { from: timeline.clock === "run" ? 0 : whole.from - margin, to: whole.to + margin } };
}

/** A time, exact to `step` microseconds. @param {Model} model @param {number} time @param {number} step */
export function timeText(model, time, step) {
  const digits = Math.max(0, Math.min(6, 6 - Math.floor(Math.log10(step))));
  if (model.clock === "run") return `${(time / SECOND).toFixed(digits)} s`;
  const fraction = String(Math.floor(time % SECOND)).padStart(6, "0").slice(0, digits);
  return new Date(time / 1000).toISOString().slice(11, 19) + (fraction && `.${fraction}`);
}

/** The date of a time with a space after it, or nothing in a simulated run. @param {Model} model @param {number} time */
export function dateText(model, time) {
  return model.clock === "run" ? "" : `${new Date(time / 1000).toISOString().slice(0, 10)} `;
}

/** @param {Period} period */
export function lengthText({ from, to }) {
  /** @type {[number, string][]} */
  const units = [[3600 * SECOND, "h"], [60 * SECOND, "min"], [SECOND, "s"]];
  const [size, unit] = units.find(([least]) => to - from >= least) ?? [1000, "ms"];
  return `${Number(((to - from) / size).toPrecision(3))} ${unit}`;
}

/** @param {Band} band */
export function bandText(band) {
  return LOOKS[band.role][0] + (band.term === null ? "" : `, term ${band.term}`);
}

/** The number of points up to `time`. @param {Point[]} points @param {number} time */
export function countUntil(points, time) {
  let [low, high] = [0, points.length];
  while (low < high) {
    const middle = (low + high) >> 1;
    if (points[middle][0] <= time) low = middle + 1;
    else high = middle;
  }
  return low;
}

/** The period in which the page opens: the moment, with what led to it. @param {Model} model @returns {Period} */
export function openingPeriod({ clock, moment, events, whole }) {
  if (!moment) return whole;
  // A cause often lies seconds before its effect. The last actions before the moment are the best guess.
  const isCause = (/** @type {Happening} */ event) =>
    event.kind === "action" && event.from < moment.from && event.from > moment.from - 8 * SECOND;
  const lead = moment.from - (events.filter(isCause).slice(-3)[0] ?? moment).from;
  // Logs are sparse, so their view is wider than that of a run.
  const margin = Math.max((lead + moment.to - moment.from) / 3, clock === "utc" ? 5 * SECOND : SECOND / 2);
  return { from: Math.max(whole.from, moment.from - lead - margin), to: Math.min(whole.to, moment.to + margin) };
}
