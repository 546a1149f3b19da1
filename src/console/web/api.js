// The client of /api/v1, and the login that it uses.

import { h } from './dom.js';
import { href } from './router.js';

// Unlike a cookie, local storage is not shared with other ports of the same host.
const TOKEN_KEY = 'keepfs-token';
const POLL_SECONDS = 2;
// A daemon that is frozen or cut off does not close its connections.
const POLL_TIMEOUT_MS = 10_000;
const READ_TIMEOUT_MS = 60_000;

let latestStatus = null;
let latestError = null;
let clockOffset = 0;

// A failed request. `status` is the HTTP status, or 0 if there was no answer.
export class ApiError extends Error {
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

export const hasToken = () => localStorage.getItem(TOKEN_KEY) !== null;
export const isAdmin = () => latestStatus?.login.role === 'admin';
// Returns the last reply of /api/v1/status, or null before the first.
export const hostStatus = () => latestStatus;
// Returns the failure of the last poll, or null.
export const pollError = () => latestError;
// Returns whether the cluster may have changed without the page showing it.
export const isStale = () => Boolean(latestError || latestStatus?.problem);
// Returns the daemon's time in milliseconds, so that ages are right on a browser with a bad clock.
export const now = () => Date.now() + clockOffset;

// Stores a token, or logs out if it is null.
export function setToken(token) {
  if (token === null) localStorage.removeItem(TOKEN_KEY);
  else localStorage.setItem(TOKEN_KEY, token);
  latestStatus = latestError = null;
}

// Waits until the tree changes or a few seconds pass, and updates `hostStatus` and `pollError`.
export async function pollStatus() {
  const token = localStorage.getItem(TOKEN_KEY);
  const params = { after: latestStatus?.zxid, wait_seconds: POLL_SECONDS };
  const reply = await get('status', params, POLL_TIMEOUT_MS).catch((error) => error);
  if (token !== localStorage.getItem(TOKEN_KEY)) return;
  if (reply instanceof Error) {
    latestError = reply;
  } else {
    latestError = null;
    latestStatus = reply;
    clockOffset = Date.parse(reply.time) - Date.now();
  }
}

export function get(route, params, timeout = READ_TIMEOUT_MS) {
  const options = { signal: AbortSignal.timeout(timeout) };
  return request(href(route, params), options, 'the daemon does not answer');
}

export function post(route, body) {
  const headers = { 'Content-Type': 'application/json' };
  const options = { method: 'POST', headers, body: JSON.stringify(body) };
  return request(route, options, 'the daemon did not answer; the change may have taken effect');
}

// Has the browser save a file, without holding it in memory.
export async function download(route, params) {
  const { url } = await get('ticket', { url: `/api/v1/${href(route, params)}` });
  h('a', { href: url, download: true }).click();
}

// Forgets a token that the daemon rejects.
async function request(target, options, noAnswerMessage) {
  const token = localStorage.getItem(TOKEN_KEY);
  const headers = { ...options.headers, Authorization: `Bearer ${encodeURIComponent(token)}` };
  let response, body;
  try {
    response = await fetch(`/api/v1/${target}`, { ...options, headers });
    body = await response.json();
  } catch {
    const hasFailed = response && !response.ok;
    throw new ApiError(0, hasFailed ? `HTTP status ${response.status}` : noAnswerMessage);
  }
  if (response.ok) return body;

  const error = new ApiError(response.status, body.error);
  if (error.status === 401 && hasToken() && token === localStorage.getItem(TOKEN_KEY)) {
    setToken(null);
    latestError = error;
  }
  throw error;
}
