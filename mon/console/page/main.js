// The frame of the console: the choice of the page, its updates, and the states without figures.
//
// A page has a `root`, the `selection` of the activity that it needs, and `update`. It may have `load`, for further data,
// and `escape`, for that key. An address may continue after the name of its page, as in `#storage/home`.

import { CallError, forgetTicket, get, takeTicket } from "./api.js";
import { ClientsPage } from "./clients.js";
import { element, render } from "./dom.js";
import { clock } from "./format.js";
import { MembersPage } from "./members.js";
import { OverviewPage } from "./overview.js";
import { StoragePage } from "./storage.js";
import { SubtreesPage } from "./subtrees.js";
import { badge, sentence, withCommands } from "./widgets.js";

const UPDATE_MILLIS = 1000;
/** Older figures are hidden, for example when a notebook wakes up. */
const MAX_AGE_MILLIS = 5000;
const PAGES = new Map([
  ["#overview", OverviewPage],
  ["#subtrees", SubtreesPage],
  ["#storage", StoragePage],
  ["#clients", ClientsPage],
  ["#members", MembersPage],
]);
const FAILURES = { 0: "No connection", 401: "Not signed in", 403: "Not allowed", 503: "No quorum" };

const main = document.querySelector("main");
const footer = document.querySelector("footer");
const notice = document.querySelector("#notice");

let page;
let timer;
let lastRound = 0;
let updatedAt;

function pageInAddress() {
  const [hash] = location.hash.split("/");
  return PAGES.has(hash) ? hash : "#overview";
}

function followAddress() {
  const hasTicket = takeTicket();
  if (!hasTicket && page instanceof PAGES.get(pageInAddress())) update();
  else openPage();
}

function openPage() {
  const hash = pageInAddress();
  for (const link of document.querySelectorAll("nav a")) link.ariaCurrent = link.hash === hash ? "page" : null;
  page = new (PAGES.get(hash))(update);
  main.hidden = true;
  main.replaceChildren(page.root);
  update();
}

async function update() {
  clearTimeout(timer);
  const round = ++lastRound;
  if (document.hidden || Date.now() - updatedAt > MAX_AGE_MILLIS) hideOldFigures();
  // A tab that nobody sees costs the cluster nothing.
  if (document.hidden) return;
  try {
    const answer = await get("activity", page.selection);
    const more = await page.load?.(answer.activity);
    if (round === lastRound) showFigures(answer, more);
  } catch (error) {
    if (!(error instanceof CallError)) reportError(error);
    if (round === lastRound) showFailure(error);
    // Only another ticket helps, and that opens the page anew.
    if (error.status === 401) return;
  }
  if (round === lastRound) timer = setTimeout(update, UPDATE_MILLIS);
}

function showState(tone, text) {
  render(document.querySelector("#state"), badge(tone, text));
  document.title = tone ? `${text} · Pando` : "Pando";
}

function hideOldFigures() {
  if (main.hidden) return;
  main.hidden = true;
  showState("", "Loading");
  render(notice);
}

function showFigures(answer, more) {
  const { health, cluster_id, leader } = answer.activity;
  updatedAt = Date.now();
  showState(health.is_healthy ? "good" : "bad", health.is_healthy ? "Healthy" : "Not healthy");
  const needsBanner = !health.is_healthy && !(page instanceof OverviewPage);
  render(notice, needsBanner && element("a.banner.bad", { href: "#overview" }, sentence(health.verdict)));
  main.hidden = false;
  page.update(answer, more);
  render(
    footer,
    element("span", `Cluster ${cluster_id.slice(0, 8)} · mon ${leader} leads · updated at ${clock(updatedAt)}`),
    answer.user && element("span", `${answer.user} `, element("button", "Sign out")),
  );
}

function showFailure(error) {
  const title = FAILURES[error.status] ?? "No figures";
  const tone = error.status === 401 ? "warning" : "bad";
  const since = updatedAt ? `The last figures were from ${clock(updatedAt)}. ` : "";
  const cause = sentence(`${error.message}.`);
  main.hidden = true;
  showState(tone, title);
  render(footer);
  render(
    notice,
    element(
      `section.card.failure.${tone}`,
      { role: "alert" },
      element("h1", title),
      // The texts about a lost connection and about a ticket contain no paths.
      element("p", [0, 401].includes(error.status) ? withCommands(cause) : cause),
      error.status !== 401 && element("p.muted", `${since}This page keeps trying.`),
    ),
  );
}

function applyTheme() {
  document.documentElement.style.colorScheme = localStorage.getItem("theme") ?? "";
}

document.querySelector("#theme").onclick = () => {
  if (localStorage.getItem("theme")) localStorage.removeItem("theme");
  else localStorage.setItem("theme", matchMedia("(prefers-color-scheme: dark)").matches ? "light" : "dark");
  applyTheme();
};
footer.onclick = (event) => {
  if (!event.target.matches("button")) return;
  forgetTicket();
  openPage();
};
addEventListener("hashchange", followAddress);
// The focus may be anywhere, or on no element.
addEventListener("keydown", ({ key }) => {
  if (key === "Escape") page.escape?.();
});
document.addEventListener("visibilitychange", update);
applyTheme();
followAddress();
