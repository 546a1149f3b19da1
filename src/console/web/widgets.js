// The components that pages share. A `tone` is 'ok', 'warn', 'bad' or 'info'.

import { h } from './dom.js';
import { ago, dateTime } from './format.js';
import { icon } from './icons.js';

export { icon };

export function pageHeader(title, { subtitle, actions } = {}) {
  return h('div.page-header',
    h('div.page-title', h('h1', title), subtitle && h('p.muted', subtitle)),
    actions && h('div.actions', actions));
}

// Returns a titled box. With `flush`, its content has no padding, as suits a table.
export function card({ title, note, actions, flush, key }, ...content) {
  return h('section.card', { key: key ?? (typeof title === 'string' ? title : undefined) },
    title && h('div.card-header',
      h('h2', title),
      note && h('span.muted', note),
      actions && h('div.actions', actions)),
    h('div.card-body', { class: flush && 'flush' }, content));
}

// Returns a table that scrolls sideways if it must. `label` is unique on the page. A column is
// `{ title, cell(row), class, hideTitle }`, with classes such as 'number' and 'wide-only'.
export function table({ label, columns, rows, key }) {
  const heading = (column) => h('th', { scope: 'col', class: column.class },
    h('span', { class: column.hideTitle && 'visually-hidden' }, column.title));
  const line = (row) => h('tr', { key: key?.(row) },
    columns.map((column) => h('td', { class: column.class }, column.cell(row))));
  return h('div.table-scroll', { role: 'group', 'aria-label': label, tabindex: 0 },
    h('table', h('thead', h('tr', columns.map(heading))), h('tbody', rows.map(line))));
}

// Returns a small label. A status tone adds its icon, so that color is not the only signal.
export function badge(text, tone) {
  return h('span.badge', { class: tone }, tone && tone !== 'info' && icon(tone), text);
}

// Returns a message of the daemon, with the parts between backticks as code.
export function prose(message) {
  return message.split(/`([^`]+)`/).map((part, index) => (index % 2 ? h('code', part) : part));
}

export function notice(tone, ...content) {
  const parts = content.map((part) => (typeof part === 'string' ? prose(part) : part));
  return h('div.notice', { class: tone }, icon(tone), h('div', parts));
}

// Explains why there is nothing to show, with the `command` that changes that.
export function emptyState({ icon: name = 'info', title, text, command }) {
  return h('div.empty',
    icon(name),
    h('p.empty-title', title),
    text && h('p.muted', text),
    command && h('pre.command', command));
}

// Returns links between views. An item is `{ title, href, current, count }`.
export function tabs(label, items) {
  const tab = (item) => h('a', { href: item.href, 'aria-current': item.current ? 'true' : null },
    item.title, item.count != null && [' ', badge(item.count)]);
  return h('nav.tabs', { 'aria-label': label }, items.map(tab));
}

// Returns a list of an object's names and values, without those that are null or false.
export function facts(values) {
  const given = Object.entries(values).filter(([, value]) => value != null && value !== false);
  return h('dl.facts', given.map(([name, value]) => [h('dt', name), h('dd', value)]));
}

// Returns one large figure, for a row in `div.stats`.
export function stat(label, value, ...detail) {
  return h('div.stat',
    h('div.stat-label', label), h('div.stat-value', value), h('div.stat-detail', detail));
}

// Returns a relative time that shows the exact one on hover.
export function time(value) {
  return h('time', { datetime: value, title: dateTime(value) }, ago(value));
}

export function meter(label, fraction, tone) {
  const percent = Math.min(Math.round(fraction * 100), 100);
  const properties = { class: tone, role: 'meter', 'aria-label': label, 'aria-valuenow': percent };
  return h('div.meter', properties, h('div', { style: { width: `${percent}%` } }));
}
