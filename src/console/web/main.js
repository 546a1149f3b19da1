// The entry point: loads the page that the URL names, and keeps it current.
//
// A page is `{ title, load(params), render(data, params) }`. It is loaded again after each long
// poll, which ends when the tree changes or after a few seconds.

import { ApiError, hasToken, hostStatus, isStale, pollError, pollStatus, setToken } from './api.js';
import { setLoggedIn } from './dialogs.js';
import { h, patch } from './dom.js';
import { sentence } from './format.js';
import { loginPage, tokenIn } from './login.js';
import backups from './pages/backups.js';
import locks from './pages/locks.js';
import overview from './pages/overview.js';
import tree from './pages/tree.js';
import { currentParams, currentUrl, routerEvents } from './router.js';
import { applyTheme, shell } from './shell.js';
import { notice, pageHeader } from './widgets.js';

const SECTIONS = [
  { path: '/', label: 'Overview', icon: 'overview', page: overview },
  { path: '/tree', label: 'Tree', icon: 'folder', page: tree },
  { path: '/locks', label: 'Locks', icon: 'lock', page: locks },
  { path: '/backups', label: 'Backups', icon: 'backup', page: backups },
];
// The shortest time between two updates while the tree keeps changing.
const UPDATE_INTERVAL_MS = 500;

// The page on display: `{ url, page, params, data, error }`.
let view = null;
// The load in progress, if any. The result of any other load is out of date.
let pendingLoad = null;
// The role whose data the pages have cached.
let cachedRole = null;

function render() {
  const root = document.getElementById('app');
  const status = hostStatus();
  const isLoggedIn = hasToken() && status?.login.role === cachedRole;
  setLoggedIn(isLoggedIn);
  if (!hasToken()) {
    document.title = 'Log in · keepfs';
    return patch(root, loginPage({ error: pollError(), onLogin: logIn }));
  }
  document.title = [view?.page.title, status?.host, 'keepfs'].filter(Boolean).join(' · ');
  const isLoading = view?.url !== currentUrl();
  const connectionError = pollError();
  const frame = { sections: SECTIONS, status, connectionError, isLoading, onLogout: logOut };
  patch(root, shell(frame, isLoggedIn && view && renderView(view)));
}

function renderView({ page, params, data, error }) {
  return h('div.stack', { key: page.title, class: isStale() && 'stale' },
    data === undefined && pageHeader(page.title),
    error && !pollError() && notice('bad', sentence(error.message)),
    data !== undefined && page.render(data, params));
}

async function load() {
  if (!hasToken() || !hostStatus()) return;
  const next = (pendingLoad = { url: currentUrl(), params: currentParams() });
  next.page = SECTIONS.find(({ path }) => path === location.pathname).page;
  try {
    next.data = await next.page.load(next.params);
  } catch (error) {
    if (!(error instanceof ApiError)) reportError(error);
    next.error = error;
    // After a transient failure, the last data is more useful than none.
    const isTransient = error.status === 0 || error.status >= 500;
    if (isTransient && view?.url === next.url) next.data = view.data;
  }
  if (pendingLoad !== next) return;
  if (view?.page !== next.page) scrollTo(0, 0);
  pendingLoad = null;
  view = next;
  render();
}

// Keeps the document, so that an unsaved draft outlasts an expired login.
function logIn(token) {
  setToken(token);
  render();
}

// Reloads the document, so that no page keeps the login's data.
function logOut() {
  setToken(null);
  location.reload();
}

// Removes the token of a login link from the address bar and returns it, or returns null.
function takeLinkToken() {
  if (!location.hash.startsWith('#token=')) return null;
  const token = tokenIn(location.hash);
  history.replaceState(null, '', currentUrl());
  return token;
}

async function followChanges() {
  let lastRole = null;
  for (;;) {
    if (hasToken()) await pollStatus();
    const role = hostStatus()?.login.role ?? null;
    cachedRole ??= role;
    const isOtherRole = role !== null && role !== cachedRole;

    // A load renders when it ends. A slow one must not delay the banner.
    if (!hasToken() || pollError() || pendingLoad || isOtherRole) render();
    else load();

    // The user can decline the reload, to keep a draft for the next login with its role.
    if (isOtherRole && role !== lastRole) location.reload();
    lastRole = role;

    // A hidden tab does not poll, because a browser allows only six connections to one server.
    do await new Promise((resolve) => setTimeout(resolve, UPDATE_INTERVAL_MS));
    while (document.hidden);
  }
}

function update() {
  render();
  load();
}

routerEvents.addEventListener('refresh', update);
routerEvents.addEventListener('navigate', () => {
  const token = takeLinkToken();
  if (token) logIn(token);
  else update();
});

const linkToken = takeLinkToken();
if (linkToken) setToken(linkToken);
applyTheme();
render();
followChanges();
