// Keeps costly replies between the loads of the page.
//
// A request is repeated only if the tree has changed, and only after a pause in proportion to the
// time that it took. An open page therefore stays cheap, however large its directory or history.

import { get, hostStatus } from '../../api.js';
import { href, refresh } from '../../router.js';

const PAUSE_FACTOR = 10;
const PAUSE_MAX_MS = 30_000;
const RETRY_MS = 1000;
const UNUSED_LOADS_MAX = 3;

const requests = new Map();

// Forgets the requests that the last few loads have not asked for.
export function evictUnused() {
  for (const [key, request] of requests) {
    if (++request.unusedLoads > UNUSED_LOADS_MAX) requests.delete(key);
  }
}

// Resolves to the reply of a route. With a `revision`, the reply is kept as long as that is equal.
export async function cachedGet(route, params, revision) {
  const key = href(route, { ...params, revision });
  const request = renew(key, (previous) => (revision && previous) || get(route, params));
  await request.pending;
  if (request.error) throw request.error;
  return request.value;
}

// Returns `{ value, error }` at once, and renders the page again when `fetch` has a newer result.
// `fetch` gets its previous result.
export function inBackground(key, fetch) {
  return renew(key, fetch, refresh);
}

function renew(key, fetch, onDone) {
  if (!requests.has(key)) requests.set(key, { pauseEnd: 0 });
  const request = Object.assign(requests.get(key), { unusedLoads: 0 });
  const isOutdated = request.error || request.zxid !== hostStatus()?.zxid;
  if (isOutdated && !request.pending && performance.now() >= request.pauseEnd) {
    request.zxid = hostStatus()?.zxid;
    request.pending = run(request, fetch).then(onDone);
  }
  return request;
}

async function run(request, fetch) {
  const start = performance.now();
  try {
    Object.assign(request, { value: await fetch(request.value), error: null });
  } catch (error) {
    Object.assign(request, { value: null, error });
  }
  const end = performance.now();
  const pause = request.error ? RETRY_MS : Math.min((end - start) * PAUSE_FACTOR, PAUSE_MAX_MS);
  Object.assign(request, { pending: null, pauseEnd: end + pause });
}
