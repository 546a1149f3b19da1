// The icon, marks and table row of an entry.

import { h } from '../../dom.js';
import { bytes, plural } from '../../format.js';
import { badge, icon, table, time } from '../../widgets.js';
import { treeUrl } from './paths.js';

const ICONS = { directory: 'folder', symlink: 'link', stream: 'backup' };

export const kindIcon = (entry) => icon(ICONS[entry.kind] ?? 'file');

export function marks({ role, atomic, ticket, ephemeral, readable }) {
  return [
    role && badge(role, 'info'),
    atomic && badge('atomic', 'info'),
    ephemeral && h('span.badge', icon('clock'), ticket ? 'ticket' : 'ephemeral'),
    !readable && h('span.badge', icon('lock'), 'private'),
  ];
}

export function sizeOf({ kind, size }) {
  return kind === 'directory' ? plural(size, 'entry', 'entries') : bytes(size);
}

// Returns a table of entries. `nameOf` turns a path into the text of its link.
export function entryTable(label, rows, nameOf) {
  const name = (entry) => [
    h('div.tree-name',
      h('a', { href: treeUrl(entry.path) }, kindIcon(entry), h('bdi', nameOf(entry.path))),
      entry.target && h('span.muted', '→ ', h('bdi', entry.target)),
      marks(entry)),
    entry.line && h('code.tree-match', `${entry.line.number}: `, h('bdi', entry.line.text)),
  ];
  const detail = 'wide-only number muted';
  const columns = [
    { title: 'Name', cell: name },
    { title: 'Size', class: 'number', cell: sizeOf },
    { title: 'Mode', class: detail, cell: (entry) => entry.mode },
    { title: 'Owner', class: detail, cell: (entry) => `${entry.uid}:${entry.gid}` },
    { title: 'Modified', class: detail, cell: modified },
  ];
  return table({ label, columns, rows, key: (entry) => entry.path });
}

// Built-in entries have the time 0 until their first change.
export function modified({ mtime }) {
  return Date.parse(mtime) ? time(mtime) : '–';
}
