// The view of one snapshot: its facts, and its files or its changes since the snapshot `old`.

import { get, isAdmin } from '../../api.js';
import { h } from '../../dom.js';
import { bytes, duration, sentence } from '../../format.js';
import { href, refresh } from '../../router.js';
import { card, emptyState, facts, notice, pageHeader, tabs, time } from '../../widgets.js';
import { downloadButton, restoreButton } from './actions.js';
import { changesCard } from './changes.js';
import { filesCard } from './files.js';
import {
  damageNotice, link, secondsBetween, shellWord, snapshotBadge, sourceLabel, staleNotice, toneOf,
  trail,
} from './labels.js';
import { retentionLabel, snapshotTitle } from './node.js';

const WARNINGS = {
  pending: 'This snapshot has too few copies.',
  suspect: 'This snapshot may be incomplete.',
  bad: 'Part of this snapshot cannot be read.',
};
const ADMINS_ONLY = {
  icon: 'lock',
  title: 'Only administrators can read this snapshot',
  command: 'keepfs console login --role admin',
};

// The last request for contents: `{ url, reply }`. Contents never change, and a failed read makes
// the replica ask its peers, so a live update repeats neither.
let lastRead = null;

export default { load, render };

async function load(params) {
  const page = await get('backups/snapshots', { node: params.node, from: params.snapshot });
  const [snapshot] = page.snapshots;
  const { strategy, paths } = snapshot.source;
  // restic records absolute paths, but stores the files under the paths that it was given.
  const path = params.path ?? (strategy === 'restic' ? '/' : commonDirectory(paths));
  const contents = isAdmin() && snapshot.has_files && (await readContents({ ...params, path }));
  const { nodes: [report] } = await get('backups', { node: params.node });
  return { page, path, contents, report };
}

// Returns the deepest directory above all saved paths, which may be files or patterns.
function commonDirectory(paths) {
  const [first = [], ...others] = paths.map((path) => path.split('/').slice(0, -1));
  const isShared = (name, depth) => (
    /^[\w.-]*$/.test(name) && others.every((names) => names[depth] === name));
  const depth = first.findIndex((name, index) => !isShared(name, index));
  return first.slice(0, depth < 0 ? undefined : depth).join('/') || '/';
}

function readContents({ node, snapshot, old, path, from, metadata }) {
  const route = old ? 'backups/compare' : 'backups/files';
  const query = old ? { node, old, new: snapshot, path, metadata } : { node, snapshot, path, from };
  const url = href(route, query);
  if (lastRead?.url !== url) {
    lastRead = { url, reply: get(route, query).catch((error) => ({ error })) };
  }
  return lastRead.reply;
}

function render({ page, path, contents, report }, params) {
  const [snapshot, ...older] = page.snapshots;
  const { node } = params;
  const { name, state, problem } = snapshot;
  const title = trail(link({}, 'Backups'), link({ node }, node), snapshotTitle(snapshot));
  const stream = snapshot.has_stream && page.streams_readable &&
    downloadButton({ node, snapshot: name }, { text: 'Download stream' });
  const restore = snapshot.has_files && restoreButton({ node, snapshot: name, path });
  return [
    pageHeader([title, ' ', snapshotBadge(snapshot, report)], { actions: [stream, restore] }),
    staleNotice(page),
    state !== 'bad' && damageNotice(report, name),
    (problem || WARNINGS[state]) &&
      notice(toneOf(state) === 'bad' ? 'bad' : 'warn', h('strong', WARNINGS[state]), ' ', problem),
    snapshot.finished && factsCard(node, snapshot),
    contents && contentsView(contents, snapshot, older, { ...params, path }),
    !isAdmin() && !stream && card({ key: 'locked' }, emptyState(ADMINS_ONLY)),
  ];
}

function factsCard(node, snapshot) {
  const { name, started, finished, verified } = snapshot;
  const took = duration(secondsBetween(started, finished));
  return card({ key: 'facts' }, facts({
    Task: sourceLabel(snapshot.source),
    Run: [snapshot.incremental ? 'incremental, ' : 'full, ', time(finished), `, took ${took}`],
    Size: `${bytes(snapshot.bytes)}; added ${bytes(snapshot.added_bytes)} to the repository`,
    Verified: verified ? time(verified) : 'not read back in full',
    Retention: retentionLabel(snapshot),
    Restore: h('code', `keepfs backup restore ${shellWord(`${node}@${name}`)} DEST`),
  }));
}

function contentsView(contents, snapshot, older, params) {
  const place = { node: params.node, snapshot: snapshot.name, path: params.path };
  const candidates = older.filter((other) => other.has_files);
  const old = params.old ?? snapshot.previous ?? candidates[0]?.name;
  const views = old && tabs('Contents', [
    { title: 'Files', href: href('/backups', place), current: !params.old },
    { title: 'Changes', href: href('/backups', { ...place, old }), current: params.old },
  ]);
  if (contents.error) return [views, readFailure(contents.error, place)];
  if (params.old) return [views, changesCard(contents, candidates, params)];
  return [views, filesCard(contents, params)];
}

function readFailure(error, place) {
  const retry = () => {
    lastRead = null;
    refresh();
  };
  const remedy = error.status === 404 || error.status === 400
    ? link({ ...place, path: '/' }, 'Open the top directory')
    : h('button.small', { onclick: retry }, 'Try again');
  return notice('bad', sentence(error.message), ' ', remedy);
}
