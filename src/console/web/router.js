// Keeps the view's state in the URL. Dispatches 'navigate' and 'refresh' on `routerEvents`.

export const routerEvents = new EventTarget();

// Returns a URL with the parameters that have a value. Slashes stay readable.
export function href(path, params = {}) {
  const given = Object.entries(params).filter(([, value]) => value != null && value !== '');
  const query = new URLSearchParams(given).toString().replaceAll('%2F', '/');
  return query ? `${path}?${query}` : path;
}

export function currentUrl() {
  return location.pathname + location.search;
}

export function currentParams() {
  return Object.fromEntries(new URLSearchParams(location.search));
}

export function navigate(url, { replace = false } = {}) {
  history[replace || url === currentUrl() ? 'replaceState' : 'pushState'](null, '', url);
  routerEvents.dispatchEvent(new Event('navigate'));
}

// Renders the page again at once, and then with new data.
export function refresh() {
  routerEvents.dispatchEvent(new Event('refresh'));
}

// Each page has one path, without a final slash.
const canonicalPath = location.pathname.replace(/(.)\/$/, '$1');
history.replaceState(null, '', canonicalPath + location.search + location.hash);

addEventListener('popstate', () => routerEvents.dispatchEvent(new Event('navigate')));

addEventListener('click', (event) => {
  const link = event.target.closest?.('a[href^="/"]:not([download])');
  const hasModifier = event.ctrlKey || event.metaKey || event.shiftKey || event.altKey;
  if (!link || hasModifier || event.defaultPrevented) return;
  event.preventDefault();
  navigate(link.getAttribute('href'));
});
