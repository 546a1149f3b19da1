// The Tree page: an outline of the tree beside the content, attributes or history of one path.

import { get } from '../api.js';
import { h } from '../dom.js';
import { sentence } from '../format.js';
import { emptyState, notice, pageHeader, tabs } from '../widgets.js';
import { attributes } from './tree/attributes.js';
import { evictUnused } from './tree/cache.js';
import { content, loadContent } from './tree/content.js';
import { draftLinks, editor } from './tree/editor.js';
import { marks } from './tree/entries.js';
import { changeList, loadHistory } from './tree/history.js';
import { nameButtons } from './tree/names.js';
import { loadOutline, outline } from './tree/outline.js';
import { baseName, lineage, treeUrl } from './tree/paths.js';
import { loadSearch, searchForm, searchResults } from './tree/search.js';

async function load(params) {
  evictUnused();
  const path = lineage(params.path ?? '/').at(-1);
  const [rows, selected] = await Promise.all([loadOutline(path), loadSelected(path, params)]);
  const data = { path, rows, ...selected };
  if (params.search) data.search = loadSearch(path, params);
  else if (params.tab === 'history') data.history = loadHistory(data, params);
  return data;
}

// A path that is missing or private still has a page.
async function loadSelected(path, params) {
  try {
    const stat = await get('tree/stat', { path });
    const isShown = stat.readable && !params.search && !params.tab;
    return { stat, ...(isShown && (await loadContent(stat, params))) };
  } catch (refusal) {
    if (![400, 403, 404].includes(refusal.status)) throw refusal;
    return { refusal };
  }
}

function render(data, params) {
  return [
    pageHeader('Tree', { actions: searchForm(data, params) }),
    draftLinks(params.search || params.tab ? null : (data.file?.stat.path ?? data.path)),
    h('div.tree-page',
      outline(data.rows, data.path),
      h('section.card', { key: data.path, 'aria-label': 'Selected path' },
        h('div.card-header', breadcrumbs(data.path),
          data.stat && [marks(data.stat), nameButtons(data.path, data.stat)]),
        params.search
          ? searchResults(data, params)
          : [views(data, params), h('div', { key: params.tab }, panel(data, params))])),
  ];
}

function breadcrumbs(path) {
  const crumb = (it, depth) => [
    depth > 1 && h('span.muted', '/'),
    h('a', { href: treeUrl(it), 'aria-label': depth ? null : '/ (root)' }, h('bdi', baseName(it))),
  ];
  return h('h2.tree-path', lineage(path).map(crumb));
}

function views({ path, stat }, params) {
  const view = (title, tab) =>
    ({ title, href: treeUrl(path, { tab }), current: tab === params.tab });
  return tabs('Views', [
    view(stat?.kind === 'directory' ? 'Entries' : 'Content'),
    view('Stat and ACL', 'stat'),
    view('History', 'history'),
  ]);
}

function panel(data, params) {
  const { path, stat, refusal } = data;
  if (params.tab === 'history') return changeList(data, params);
  if (params.tab && stat) return attributes(stat);
  const draft = !params.tab && editor(path, stat?.kind === 'file' ? data.file : null);
  if (draft) return draft;
  if (stat?.readable) return content(data, params);
  if (refusal?.status === 400) return notice('bad', sentence(refusal.message));
  if (refusal?.status === 404) {
    const link = h('a', { href: treeUrl(path, { tab: 'history' }) }, 'its history');
    const text = ['If it was removed, ', link, ' shows who did it and what it contained.'];
    return emptyState({ title: 'This path does not exist', text });
  }
  return emptyState({
    icon: 'lock',
    title: 'This path is private',
    text: 'A viewer sees only what every user may read. To see it, log in as an administrator:',
    command: 'keepfs console login --role admin',
  });
}

export default { title: 'Tree', load, render };
