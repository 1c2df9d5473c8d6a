// Figures as text, in the forms of the command `pando`. A missing figure is a dash.

const WHOLE = new Intl.NumberFormat("en-US", { maximumFractionDigits: 0 });
const CLOCK = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });
const DAY = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short" });

function orDash(format) {
  return (value) => (Number.isFinite(value) ? format(value) : "–");
}

export const count = orDash((value) => (value > 0 && value < 0.95 ? value.toFixed(1) : WHOLE.format(value)));

export const percent = orDash((share) => `${Math.round(share * 100)} %`);

export const permille = orDash((value) => percent(value / 1000));

export const bytes = orDash((value) => {
  if (value < 1024) return `${Math.round(value)} B`;
  const power = Math.floor(Math.log2(value) / 10);
  return `${(value / 1024 ** power).toFixed(1)} ${"KMGTPE"[power - 1]}iB`;
});

export const byteRate = orDash((value) => `${bytes(value)}/s`);

export const latency = orDash((seconds) => {
  const millis = seconds * 1000;
  if (millis >= 1000) return `${seconds.toFixed(1)} s`;
  if (millis >= 10) return `${millis.toFixed(0)} ms`;
  return `${millis.toFixed(millis >= 1 ? 1 : 2)} ms`;
});

export const roughTime = orDash((seconds) => {
  const units = { days: 86400, h: 3600, min: 60 };
  const unit = Object.keys(units).find((name) => seconds >= 2 * units[name]);
  return unit ? `${Math.floor(seconds / units[unit])} ${unit}` : `${Math.round(seconds)} s`;
});

/** Returns a time in the zone of the browser, with its day unless that is today. */
export function clock(millis) {
  const day = DAY.format(millis);
  return day === DAY.format(Date.now()) ? CLOCK.format(millis) : `${day} ${CLOCK.format(millis)}`;
}

export function plural(number, noun, nouns = `${noun}s`) {
  return `${count(number)} ${number === 1 ? noun : nouns}`;
}

/** Returns the time until a disk or pool is full. */
export function timeUntilFull({ seconds_until_full }) {
  if (seconds_until_full === null) return "not filling";
  return seconds_until_full === 0 ? "full now" : roughTime(seconds_until_full);
}
