// The expandable tree. It is one stop for the Tab key; the arrow keys move within it.

import { get } from '../../api.js';
import { h } from '../../dom.js';
import { count } from '../../format.js';
import { refresh } from '../../router.js';
import { icon } from '../../widgets.js';
import { cachedGet } from './cache.js';
import { kindIcon, marks } from './entries.js';
import { baseName, lineage, parentOf, treeUrl } from './paths.js';

// Each open directory costs a request per update. Beyond this many, the oldest one closes.
const OPEN_MAX = 40;
// The entries shown of a directory that has more than one page.
const SAMPLE_ROWS = 12;
const ROOT = { path: '/', kind: 'directory', readable: true };

const opened = new Set();
let revealed = null;
// The key of the row that the Tab key reaches.
let active = null;

// Resolves to the visible rows, from top to bottom.
export function loadOutline(selected) {
  if (selected !== revealed) {
    active = revealed = selected;
    open(selected);
    scrollTo(0, 0);
  }
  return loadRows(ROOT, lineage(selected), 1);
}

function open(path) {
  // Ancestors count as newer than their descendants, so that they close last.
  for (const directory of lineage(path).reverse()) {
    opened.delete(directory);
    opened.add(directory);
  }
  [...opened].slice(0, -OPEN_MAX).forEach((oldest) => opened.delete(oldest));
}

async function loadRows(entry, selection, level) {
  const { path } = entry;
  const canOpen = entry.kind === 'directory' && entry.readable && entry.size !== 0;
  const row = { key: path, path, entry, level, isOpen: canOpen ? opened.has(path) : null };
  const page = row.isOpen && (await cachedGet('tree/list', { path }).catch(ignoreRefusal));
  if (!page) return [row];
  const entries = page.entries.slice(0, page.next ? SAMPLE_ROWS : undefined);
  const selected = selection[level - 1] === path && selection[level];
  if (page.next && selected && !entries.some((it) => it.path === selected)) {
    const extra = await get('tree/stat', { path: selected }).catch(ignoreRefusal);
    if (extra) entries.push(extra);
  }
  const below = await Promise.all(entries.map((it) => loadRows(it, selection, level + 1)));
  const rest = { key: `${path}/.`, path, level: level + 1, more: page.total - entries.length };
  return [row, ...below.flat(), ...(page.next ? [rest] : [])];
}

// A directory can be removed or closed to viewers between two requests.
function ignoreRefusal(error) {
  if (!(error.status >= 400 && error.status < 500)) throw error;
}

export function outline(rows, selected) {
  const stop = rows.find((row) => row.key === active) ?? rows[0];
  const item = (row, index) => h('a', {
    key: row.key,
    role: 'treeitem',
    href: treeUrl(row.path),
    title: row.path,
    tabindex: row === stop ? 0 : -1,
    'aria-level': row.level,
    'aria-expanded': row.isOpen,
    'aria-selected': row.key === selected,
    style: { '--level': row.level },
    onkeydown: (event) => onKey(event, rows, index),
  }, toggler(row), label(row));
  return h('div.tree-outline.card', { role: 'tree', 'aria-label': 'Files' }, rows.map(item));
}

function label({ entry, more }) {
  if (!entry) return h('span.muted', `${count(more)} more…`);
  return [kindIcon(entry), h('bdi', baseName(entry.path)), marks(entry)];
}

function toggler(row) {
  const onclick = (event) => {
    event.preventDefault();
    toggle(row);
  };
  return row.isOpen == null
    ? h('span.tree-toggle')
    : h('span.tree-toggle', { onclick }, icon('chevron'));
}

function toggle(row) {
  if (row.isOpen) opened.delete(row.path);
  else open(row.path);
  active = row.key;
  refresh();
}

function onKey(event, rows, index) {
  if (event.ctrlKey || event.altKey || event.metaKey) return;
  const { key } = event;
  const row = rows[index];
  if (row.isOpen != null && [' ', row.isOpen ? 'ArrowLeft' : 'ArrowRight'].includes(key)) {
    event.preventDefault();
    return toggle(row);
  }
  const target = destination(key, rows, index);
  if (!target) return;
  event.preventDefault();
  active = target.key;
  event.currentTarget.parentNode.children[rows.indexOf(target)].focus();
  refresh();
}

// Returns the row to which a key moves the focus. A letter finds the next name that starts with it.
function destination(key, rows, index) {
  const row = rows[index];
  switch (key) {
    case 'ArrowDown': return rows[index + 1] ?? row;
    case 'ArrowUp': return rows[index - 1] ?? row;
    case 'ArrowRight': return row.isOpen ? rows[index + 1] : row;
    case 'ArrowLeft': return rows.find((it) => it.key === parentOf(row.key));
    case 'Home': return rows[0];
    case 'End': return rows.at(-1);
    default: {
      const following = [...rows.slice(index + 1), ...rows.slice(0, index)];
      return following.find((it) => baseName(it.key)[0].toLowerCase() === key.toLowerCase());
    }
  }
}
