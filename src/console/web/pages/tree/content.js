// Shows the content of a file, or a page of a directory's entries.

import { get, isAdmin } from '../../api.js';
import { h } from '../../dom.js';
import { count } from '../../format.js';
import { currentParams, href, navigate } from '../../router.js';
import { badge, emptyState } from '../../widgets.js';
import { downloadButton } from './buttons.js';
import { cachedGet } from './cache.js';
import { hexView, textView } from './code.js';
import { editButton, editor } from './editor.js';
import { entryTable, modified, sizeOf } from './entries.js';
import { baseName, parentOf, treeUrl } from './paths.js';

// This many characters always fit the API's limit of 255 bytes.
const FILTER_CHARS_MAX = 85;

// Resolves to `{ file, page }`. A znode can have both data and children.
export async function loadContent(stat, { filter, from }) {
  const dataPath = stat.details.znode?.data_path;
  const [file, page] = await Promise.all([
    dataPath ? get('tree/stat', { path: dataPath }).then(loadFile) : loadFile(stat),
    stat.kind === 'directory' && cachedGet('tree/list', { path: stat.path, filter, from }),
  ]);
  return { file, page };
}

async function loadFile(stat) {
  if (stat.kind !== 'file' || !stat.readable) return null;
  return { stat, ...(await cachedGet('tree/content', { path: stat.path }, stat.revision)) };
}

export function content({ stat, file, page }, params) {
  switch (stat.kind) {
    case 'directory': return [
      file && h('div.tree-data', editor(file.stat.path, file) ?? fileView(file, 'Znode data')),
      directory(stat, page, params),
    ];
    case 'file': return fileView(file);
    case 'symlink': return symlink(stat);
    case 'stream': {
      const link = h('a', { href: href('/backups', { node: stat.path.split('/')[3] }) }, 'Backups');
      const text = ['Its data is stored outside the tree. See ', link, '.'];
      return emptyState({ icon: 'backup', title: 'Backup stream', text });
    }
    default: return emptyState({ icon: 'file', title: `A ${stat.kind} has no content` });
  }
}

function directory(stat, page, { filter, from }) {
  const { path } = stat;
  const oninput = ({ target }) =>
    navigate(treeUrl(path, { filter: target.value }), { replace: true });
  // The URL is newer than the loaded page while the user types.
  const value = currentParams().filter ?? '';
  const label = 'Filter by name';
  const field = { type: 'search', placeholder: label, maxlength: FILTER_CHARS_MAX };
  return [
    h('div.tree-bar',
      h('input', { ...field, 'aria-label': label, value, oninput }),
      lockLink(stat),
      pager(path, page, filter)),
    page.entries.length ? entryTable('Entries', page.entries, baseName) : emptyState({
      icon: 'folder',
      title: filter || from ? 'No entry matches' : 'This directory is empty',
      text: 'Entries appear here as soon as any host creates them.',
    }),
  ];
}

function pager(path, { entries, offset, total, previous, next }, filter) {
  const step = (label, from) => {
    const onclick = () => navigate(treeUrl(path, { filter, from }));
    return h('button.small', { disabled: !from, onclick }, label);
  };
  const range = `${count(offset + 1)}–${count(offset + entries.length)} of ${count(total)}`;
  return h('div.actions',
    h('span.muted', entries.length > 0 && range),
    (previous || next) && [step('Previous', previous), step('Next', next)]);
}

function lockLink({ inode, details }) {
  return details.locked && h('a', { href: href('/locks', { inode }) }, 'Locked: show the queue');
}

function fileView(file, title) {
  const { stat, text, hex, truncated } = file;
  const isEditable = text !== null && !truncated && !stat.read_only;
  return [
    h('div.tree-bar',
      title && h('h3', title),
      h('span.muted', sizeOf(stat), ' · modified ', modified(stat)),
      hex && badge('binary'),
      text?.includes('\r\n') && badge('CRLF'),
      text?.startsWith('\ufeff') && badge('BOM'),
      lockLink(stat),
      h('div.actions',
        isAdmin() && stat.read_only && h('span.muted', `Not editable: ${stat.read_only}`),
        downloadButton({ path: stat.path }),
        isAdmin() && isEditable && editButton(stat.path, file))),
    hex && hexView(hex),
    text && textView(text),
    text === '' && !title && emptyState({ icon: 'file', title: 'This file is empty' }),
    truncated && h('p.tree-bar.muted', 'The file continues. Download it to see the rest.'),
  ];
}

function symlink({ path, target }) {
  const name = h('bdi.mono', target);
  const destination = target.split('/').reduce((at, step) => {
    if (at === null || (at === '/' && step === '..')) return null;
    if (step === '' || step === '.') return at;
    return step === '..' ? parentOf(at) : `${at === '/' ? '' : at}/${step}`;
  }, target.startsWith('/') ? null : parentOf(path));
  const text = destination
    ? h('a', { href: treeUrl(destination) }, name)
    : [name, ', which each host resolves in its own filesystem'];
  return emptyState({ icon: 'link', title: 'Symbolic link', text: ['It points to ', text] });
}
