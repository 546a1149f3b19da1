// The frame around every page: navigation, the connection's state, and the theme.

import { h } from './dom.js';
import { dateTime, sentence } from './format.js';
import { badge, icon, notice } from './widgets.js';

const THEME_KEY = 'keepfs-theme';
const prefersDark = matchMedia('(prefers-color-scheme: dark)');

// Returns the frame with `content`. `status` is null until the daemon has answered.
export function shell({ sections, status, connectionError, isLoading, onLogout }, ...content) {
  const link = ({ path, label, icon: name }) =>
    h('a', { href: path, 'aria-current': path === location.pathname ? 'page' : null },
      icon(name), label);
  return [
    h('header.top', { class: isLoading && 'loading' },
      h('a.skip', { href: '#main' }, 'Skip to content'),
      h('a.brand', { href: '/' }, h('img', { src: '/assets/logo.svg', alt: '' }), 'keepfs'),
      h('nav', { 'aria-label': 'Pages' }, sections.map(link)),
      h('div.actions',
        status && [connectionBadge(status, connectionError), user(status.login)],
        iconButton('theme', 'Switch between light and dark', toggleTheme),
        iconButton('logout', 'Log out', onLogout))),
    h('main.page', { id: 'main', tabindex: -1 },
      h('div.banner', { role: 'alert' }, banner(status, connectionError)),
      content),
  ];
}

function connectionBadge(status, connectionError) {
  if (connectionError) return badge('Disconnected', 'bad');
  return status.problem
    ? badge(`Stale on ${status.host}`, 'warn')
    : badge(`Live on ${status.host}`, 'ok');
}

function user(login) {
  const title = `Login ${login.id}, valid until ${dateTime(login.expires)}`;
  return h('span.user.muted.wide-only', { title }, `${login.user} · ${login.role}`);
}

function iconButton(name, label, onclick) {
  return h('button.quiet', { 'aria-label': label, title: label, onclick }, icon(name));
}

function banner(status, connectionError) {
  if (connectionError) {
    return notice('bad', h('strong', 'Disconnected. '), sentence(connectionError.message),
      status && ` This page shows the state of ${dateTime(status.time)}.`, ' Reconnecting…');
  }
  return status?.problem && notice('warn', h('strong', sentence(status.problem)),
    ` This page shows the copy on ${status.host}, which may be out of date.`,
    !status.quorum && ' Changes are not possible.');
}

// The stored choice applies only while it differs from the system's.
function toggleTheme() {
  const system = prefersDark.matches ? 'dark' : 'light';
  const next = (localStorage.getItem(THEME_KEY) ?? system) === 'dark' ? 'light' : 'dark';
  if (next === system) localStorage.removeItem(THEME_KEY);
  else localStorage.setItem(THEME_KEY, next);
  applyTheme();
}

export function applyTheme() {
  document.documentElement.style.colorScheme = localStorage.getItem(THEME_KEY) ?? '';
}
