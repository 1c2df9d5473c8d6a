// Calls to the mon that has served the page, and the ticket for them.

/** The mon waits 2 s for its leader, and then names the cause. */
const TIMEOUT_MILLIS = 3500;

/** An answer with an error. The status is 0 if there was no answer. */
export class CallError extends Error {
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/**
 * Moves a ticket from the address into the storage of this tab, so that a copied link does not contain it. Returns true
 * if there was one.
 */
export function takeTicket() {
  const ticket = /^#ticket=([\w.~-]*)/.exec(location.hash)?.[1];
  if (ticket === undefined) return false;
  sessionStorage.setItem("ticket", ticket);
  history.replaceState(null, "", "#overview");
  return true;
}

export function forgetTicket() {
  sessionStorage.removeItem("ticket");
}

export function get(path, parameters = {}) {
  return call(`${path}?${new URLSearchParams(parameters)}`, { headers: {} });
}

export function post(path, body) {
  return call(path, { method: "POST", body: JSON.stringify(body), headers: { "Content-Type": "application/json" } });
}

async function call(path, options) {
  const ticket = sessionStorage.getItem("ticket");
  if (ticket) options.headers.Authorization = `Bearer ${ticket}`;
  let response;
  let text;
  try {
    response = await fetch(`api/${path}`, { ...options, signal: AbortSignal.timeout(TIMEOUT_MILLIS) });
    text = await response.text();
  } catch {
    const cure = "check that it runs. `pando console` finds another one";
    throw new CallError(0, `the mon at ${location.host} does not answer: ${cure}`);
  }
  if (!response.ok) throw new CallError(response.status, text.trim());
  return JSON.parse(text);
}
